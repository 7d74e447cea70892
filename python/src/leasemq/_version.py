"""The version of all parts of leasemq. The Go module embeds this file."""

__version__ = "0.13.0"
