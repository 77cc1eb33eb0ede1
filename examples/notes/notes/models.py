from django.conf import settings
from django.db import models


class Note(models.Model):
    author = models.ForeignKey(settings.AUTH_USER_MODEL, on_delete=models.CASCADE)
    text = models.CharField(max_length=500)
    attachment = models.FileField(blank=True, null=True)
    summary = models.CharField(max_length=100, default="waiting")
