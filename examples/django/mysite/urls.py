from django.contrib import admin
from django.urls import include, path
from greetings import views

urlpatterns = [
    path("", views.form),
    path("result/<result_id>/", views.result, name="result"),
    path("admin/", admin.site.urls),
    path("dibs/", include("dibs.django.urls")),
]
