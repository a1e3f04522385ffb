from django.http import Http404
from django.shortcuts import redirect, render
from django.tasks.exceptions import TaskResultDoesNotExist

from greetings.tasks import greet


def form(request):
    if name := request.POST.get("name"):
        return redirect("result", greet.enqueue(name[:100]).id)
    return render(request, "greeting.html")


def result(request, result_id):
    try:
        return render(request, "greeting.html", {"result": greet.get_result(result_id)})
    except TaskResultDoesNotExist:
        raise Http404 from None
