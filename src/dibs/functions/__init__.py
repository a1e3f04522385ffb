"""Inspects the functions of users: their names, parameters and annotations."""
