"""Administration from Python.

The rules stay in the broker and in the leasemq binary, whose commands the calls run. Only a timed pause is a request on
the Sender's own connection, because all running jobs may make it at the same moment.
"""
