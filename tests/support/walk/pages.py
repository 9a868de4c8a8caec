"""Reads a page as a person and a browser without scripts see it."""

import re
from functools import cached_property
from html.parser import HTMLParser
from typing import NamedTuple
from urllib.parse import urldefrag, urljoin
from xml.etree.ElementTree import Element, SubElement

_VOID = {"br", "hr", "img", "input", "link", "meta"}
_BOXES = {"radio", "checkbox"}


class _Tree(HTMLParser):
    def __init__(self, html):
        super().__init__()
        self.root = Element("root")
        self._open = [self.root]
        self.feed(html)

    def handle_starttag(self, tag, attrs):
        element = SubElement(self._open[-1], tag, {name: value or "" for name, value in attrs})
        if tag not in _VOID:
            self._open.append(element)

    def handle_endtag(self, tag):
        if tag not in _VOID:
            while self._open.pop().tag != tag:
                pass

    def handle_data(self, data):
        SubElement(self._open[-1], "#text").text = data


def has_class(element, name):
    return name in element.get("class", "").split()


def text_of(element, without=lambda _: False):
    """Return an element's text, apart from that of the elements for which `without` is true."""
    parts = []

    def collect(node):
        if node.tag == "#text":
            parts.append(node.text)
        elif not without(node):
            for child in node:
                collect(child)
            parts.append("" if node.tag in {"a", "code"} else " ")

    collect(element)
    return " ".join("".join(parts).split())


class Link(NamedTuple):
    text: str
    url: str


class Press(NamedTuple):
    """A button of a form that changes something, with the fields that it sends."""

    source: str
    """The address of its page."""
    url: str
    label: str
    fields: tuple
    names: frozenset
    """The names of all fields of the form, including the boxes that aren't ticked."""
    has_inputs: bool
    """Whether the person has typed or chosen anything, which may be invalid."""

    def __str__(self):
        return f"`{self.label}` on {self.source}"


class Page:
    """A response after all redirects."""

    def __init__(self, url, status, html):
        self.url = url
        self.status = status
        self.root = _Tree(html).root

    @cached_property
    def text(self):
        return text_of(self.root)

    def all(self, tag="*", having=None):
        return [it for it in self.root.iter(tag) if having is None or having(it)]

    @property
    def links(self):
        anchors = self.all("a", lambda it: not it.get("href", "#").startswith("#"))
        return [
            Link(text_of(it), urldefrag(urljoin(self.url, it.get("href"))).url) for it in anchors
        ]

    def presses(self, typed):
        """Yield each button of each form, once as the page has it and once filled in.

        `typed` takes the name of an empty field, and returns its text.
        """
        for form in self.all("form", lambda it: it.get("method", "").lower() == "post"):
            url = urljoin(self.url, form.get("action", ""))
            controls = [it for it in form.iter() if it.tag in {"input", "select", "textarea"}]
            buttons = [it for it in form.iter() if _submits(it)]
            controls = [it for it in controls if it.get("name") and not _submits(it)]
            names = frozenset(it.get("name") for it in controls)
            has_inputs = any(it.get("type") != "hidden" for it in controls)
            ways = [_as_shown(controls), _filled_in(controls, typed), _all_ticked(controls, typed)]
            for button in buttons:
                own = [(button.get("name"), button.get("value", ""))] if button.get("name") else []
                label = text_of(button) or button.get("value", "")
                for fields in dict.fromkeys(ways):
                    yield Press(self.url, url, label, (*fields, *own), names, has_inputs)


def _submits(element):
    default = "submit" if element.tag == "button" else ""
    return element.get("type", default) == "submit" and element.get("formmethod") != "dialog"


def _value_of(control):
    if control.tag == "textarea":
        return re.sub("^\n", "", "".join(control.itertext()))
    if control.tag == "select":
        options = list(control.iter("option"))
        chosen = [option for option in options if "selected" in option.attrib] or options
        return chosen[0].get("value", "")
    return control.get("value", "on" if control.get("type") in _BOXES else "")


def _as_shown(controls):
    sent = [it for it in controls if it.get("type") not in _BOXES or "checked" in it.attrib]
    return tuple((it.get("name"), _value_of(it)) for it in sent)


def _filled_in(controls, typed):
    """Return the fields with a text in each empty one, and a choice in each group of radios."""
    hidden = {it.get("name") for it in controls if it.get("type") in {"hidden", *_BOXES}}
    fields = [
        (name, value if value or name in hidden else typed(name))
        for name, value in _as_shown(controls)
    ]
    for radio in (it for it in controls if it.get("type") == "radio"):
        if radio.get("name") not in dict(fields):
            fields.append((radio.get("name"), _value_of(radio)))
    return tuple(fields)


def _all_ticked(controls, typed):
    boxes = [it for it in controls if it.get("type") == "checkbox" and "checked" not in it.attrib]
    return (*_filled_in(controls, typed), *((it.get("name"), _value_of(it)) for it in boxes))
