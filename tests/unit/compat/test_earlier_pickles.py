"""Pickles name the module that defined a class or function in the release that wrote them."""

import pickle

import pytest

import everbell


@pytest.mark.parametrize("name", ["Skip", "Context", "context", "stopping"])
def test_a_name_that_1_1_pickled_loads(name):
    pickled = f"ceverbell.core.functions\n{name}\n.".encode()
    assert pickle.loads(pickled) is getattr(everbell, name)
