from django.test import TestCase

from dibs.django import app


class GreetingTests(TestCase):
    def test_the_page_shows_the_greeting(self):
        page = self.client.post("/", {"name": "Ada"}).url
        self.assertContains(self.client.get(page), "Ready")

        app.drain()

        self.assertContains(self.client.get(page), "Hello, Ada!")
