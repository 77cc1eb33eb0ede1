import time

from django.conf import settings
from django.db import OperationalError

from notes.celery import app
from notes.models import Note


@app.task(autoretry_for=(OperationalError,), retry_backoff=True, max_retries=10)  # as when the database fails over
def summarize(note_id: int) -> None:
    """Count a note's words, slowly enough to watch the job outlive a deployment."""
    note = Note.objects.filter(id=note_id)
    note.update(summary="counting")
    time.sleep(settings.SUMMARY_SECONDS)
    note.update(summary=f"words: {len(note.get().text.split())}")
