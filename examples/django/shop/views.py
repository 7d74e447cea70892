from functools import partial

from django import forms
from django.db import transaction
from django.http import Http404, HttpRequest, JsonResponse
from django.tasks import TaskResult, TaskResultStatus
from django.tasks.exceptions import TaskResultDoesNotExist, TaskResultMismatch
from django.views.decorators.http import require_POST

from .models import Order
from .tasks import bill, sum_revenue

OrderForm = forms.modelform_factory(Order, fields=["count"])


@require_POST
@transaction.atomic
def place_order(request: HttpRequest) -> JsonResponse:
    form = OrderForm(request.POST)
    if not form.is_valid():
        return JsonResponse(form.errors, status=400)
    order = form.save()
    transaction.on_commit(partial(bill.enqueue, order.id))  # a worker cannot see the row before the commit
    return JsonResponse({"order": order.id}, status=201)


@require_POST
def start_report(request: HttpRequest) -> JsonResponse:
    return describe(sum_revenue.enqueue())


def show_report(request: HttpRequest, id: str) -> JsonResponse:
    try:
        return describe(sum_revenue.get_result(id))
    except TaskResultDoesNotExist, TaskResultMismatch, NotImplementedError:  # not every backend keeps results
        raise Http404 from None


def describe(result: TaskResult) -> JsonResponse:
    revenue = result.return_value if result.status == TaskResultStatus.SUCCESSFUL else None
    return JsonResponse({"id": result.id, "status": result.status, "revenue_cents": revenue})
