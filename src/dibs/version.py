"""Which version of dibs this is. The package's metadata is made of it; to ask for that takes 20 ms and 2 MB."""

VERSION = "0.7.0"
