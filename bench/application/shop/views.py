import json
import time

from django.db import connection, transaction
from django.http import HttpRequest, HttpResponse
from django.urls import path

from leasemq import outbox

from .models import Order
from .tasks import checkout, confirm


def place_order(request: HttpRequest, order: int) -> HttpResponse:
    form = json.loads(request.body)
    with transaction.atomic(), connection.cursor() as cursor:
        Order.objects.create(id=order, prices=form["prices"])
        outbox.add(cursor, confirm.message(order))
        key = outbox.add(cursor, checkout.message(order, form["prices"]))
        time.sleep(form["open_s"])  # later rows commit meanwhile
        if form["sold_out"]:
            transaction.set_rollback(True)
            return HttpResponse("sold out", status=409)
    return HttpResponse(key, status=201)


urlpatterns = [path("orders/<int:order>", place_order)]
