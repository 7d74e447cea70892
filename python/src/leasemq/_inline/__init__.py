"""testing.inline, which runs jobs in the process of a test.

It uses the real sender and the real calls of the worker. queue.py takes the place of the broker, job.py that of
``leasemq work``, and runner.py that of a worker's threads.
"""
