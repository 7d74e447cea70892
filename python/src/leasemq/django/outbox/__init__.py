"""The Django app with the tables of the outbox. Add "leasemq.django.outbox" to INSTALLED_APPS, and run migrate."""
