"""The worker: it runs the tasks and handlers of an App as a child of ``leasemq work``.

launch.py starts it, serve.py has its threads, and call.py turns one call of a function into the outcomes of its jobs.
This package never connects to the broker.
"""
