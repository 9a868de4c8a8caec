"""Tools such as `help` and `mock.create_autospec` evaluate the annotations of public methods."""

import inspect
from annotationlib import get_annotations

from everbell import Everbell
from everbell.client import Client


def public_methods(owner):
    methods = inspect.getmembers(owner, inspect.isfunction)
    return [method for name, method in methods if not name.startswith("_")]


def test_the_annotations_of_the_client_and_an_application_can_be_evaluated():
    with Client("http://127.0.0.1:1", "key", "secret") as client:
        groups = [type(group) for name, group in vars(client).items() if not name.startswith("_")]
    methods = [method for owner in (Everbell, *groups) for method in public_methods(owner)]

    evaluated = {method.__qualname__: get_annotations(method) for method in methods}

    assert evaluated["Jobs.create"]["return"] is not None
