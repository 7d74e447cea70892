"""The client of the wire protocol: it sends messages, and asks what became of their jobs.

sender.py has the public class. A Sender has two connections, each with a thread: sendqueue.py carries its messages, and
requestqueue.py its requests about jobs. This package knows nothing of Apps and tasks.
"""
