"""The operators' commands and their guide, tried on a shop after a scripted night of failures."""
