"""Settings for development. The variables PGHOST, PGUSER and PGPASSWORD name the PostgreSQL server."""

SECRET_KEY = "for development only"
DEBUG = True
ROOT_URLCONF = "mysite.urls"
INSTALLED_APPS = ["leasemq.django", "shop"]

DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.postgresql",
        "NAME": "shop",
        "CONN_MAX_AGE": 600,
        "CONN_HEALTH_CHECKS": True,  # without it, a connection that has broken fails one attempt
    }
}

TASKS = {
    "default": {
        "BACKEND": "leasemq.django.Backend",
        "QUEUES": ["default", "reports"],
        "OPTIONS": {"concurrency": 4, "retries": 5},  # the retries outlast a restart of the database
    }
}
