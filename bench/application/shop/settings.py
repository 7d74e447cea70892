"""The variables PGHOST and PGUSER name the database server, and LEASEMQ_ADDR names the cluster."""

SECRET_KEY = "for this test only"
ALLOWED_HOSTS = ["127.0.0.1"]
TIME_ZONE = "UTC"
ROOT_URLCONF = "shop.views"
INSTALLED_APPS = ["leasemq.django", "leasemq.django.outbox", "shop"]
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.postgresql",
        "NAME": "postgres",
        "CONN_MAX_AGE": 600,
        "CONN_HEALTH_CHECKS": True,
    }
}
LOGGING = {
    "version": 1,
    "disable_existing_loggers": False,
    "handlers": {"stderr": {"class": "logging.StreamHandler"}},
    "root": {"handlers": ["stderr"]},
}
