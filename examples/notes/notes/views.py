from django.contrib.auth.decorators import login_required
from django.forms import modelform_factory
from django.http import HttpRequest, HttpResponse
from django.shortcuts import redirect, render

from notes.models import Note
from notes.tasks import summarize

NoteForm = modelform_factory(Note, fields=["text", "attachment"])


@login_required
def index(request: HttpRequest) -> HttpResponse:
    form = NoteForm(request.POST or None, request.FILES or None, instance=Note(author=request.user))
    if form.is_valid():
        summarize.delay(form.save().id)
        return redirect("/")
    return render(request, "index.html", {"form": form, "notes": request.user.note_set.order_by("-id")[:50]})


def health(request: HttpRequest) -> HttpResponse:
    return HttpResponse("ok")
