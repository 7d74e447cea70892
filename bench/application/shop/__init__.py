"""The Django project under test."""
