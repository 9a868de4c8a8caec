"""Generates the OpenAPI 3.1 description from the route table and the typed shapes."""

import inspect
import json
import re
from collections.abc import Sequence
from typing import Any

import msgspec

from everbell import __version__
from everbell.api import openapi_shapes
from everbell.api.call import Endpoint, Param
from everbell.shapes.records import PageOut, Problem

_REASONS = {
    400: "The request is invalid",
    401: "The credential is missing, wrong, revoked or expired",
    403: "The credential's scopes do not allow this",
    404: "Not found, or not visible to this credential",
    405: "The URL does not allow this method",
    408: "The request body took too long",
    409: "The name is taken, or the current state does not allow this",
    412: "The version is not the one in If-Match",
    413: "Larger than allowed",
    415: "The content type is not JSON",
    422: "Invalid fields; `errors` lists each",
    429: "Too many requests; retry after the time in Retry-After",
    431: "The headers or the URL are too long",
    500: "Internal error",
    503: "The database or the node is unavailable; try again",
}
_HEADERS = {
    "idempotency-key": "Repeating a request with the same key and body has no further effect.",
    "if-match": "The ETag from the last response; 412 if another request changed it.",
    "last-event-id": "The id of the last event received: attempt, dash, byte offset.",
}
_LOGIN: list[dict[str, list[str]]] = [
    {"apiKey": [], "secretKey": []},
    {"bearer": []},
    {"basic": []},
]


def document(endpoints: Sequence[Endpoint]) -> bytes:
    """Return the description as JSON, indented, in a stable order."""
    types = _types(endpoints)
    schemas, components = msgspec.json.schema_components(types, ref_template=openapi_shapes.REF)
    shapes = dict(zip(map(_type_key, types), schemas, strict=True))
    openapi_shapes.complete(components)
    paths: dict[str, dict[str, Any]] = {}
    for endpoint in endpoints:
        paths.setdefault(endpoint.path, {})[endpoint.method.lower()] = _operation(endpoint, shapes)
    tags = dict.fromkeys(_tag(endpoint) for endpoint in endpoints)
    spec = {
        "openapi": "3.1.0",
        "info": {
            "title": "Everbell",
            "version": __version__,
            "description": "A distributed cron server. All paths are also served under /v1 and /.",
            "license": {"name": "MIT", "identifier": "MIT"},
        },
        "servers": [{"url": "/api/v1"}],
        "tags": [{"name": tag} for tag in tags],
        "paths": paths,
        "components": {"schemas": components, "securitySchemes": _schemes()},
    }
    openapi_shapes.spell_out(spec)
    return (json.dumps(spec, indent=2, ensure_ascii=False) + "\n").encode()


def _types(endpoints: Sequence[Endpoint]) -> list[Any]:
    types: list[Any] = [Problem, PageOut]
    for endpoint in endpoints:
        types += [kind for kind in (endpoint.body, endpoint.answer) if kind is not None]
    unique = {_type_key(kind): kind for kind in types}
    return list(unique.values())


def _type_key(kind: Any) -> str:
    return repr(kind)


def _tag(endpoint: Endpoint) -> str:
    return endpoint.name.partition("_")[0]


def _operation(endpoint: Endpoint, shapes: dict[str, Any]) -> dict[str, Any]:
    operation: dict[str, Any] = {
        "operationId": endpoint.name,
        "tags": [_tag(endpoint)],
        "summary": endpoint.summary,
        "description": inspect.cleandoc(endpoint.handler.__doc__ or "").strip(),
        "parameters": _parameters(endpoint),
        "responses": _responses(endpoint, shapes),
        "security": [] if endpoint.scope is None else _LOGIN,
    }
    if endpoint.scope is not None:
        operation["x-scope"] = endpoint.scope
    if endpoint.body is not None:
        operation["requestBody"] = {
            "required": not endpoint.body_optional,
            "content": {"application/json": {"schema": _body(endpoint, shapes)}},
        }
    return operation


def _body(endpoint: Endpoint, shapes: dict[str, Any]) -> Any:
    build_schema = {
        "jobs_create": openapi_shapes.jobs_body,
        "jobs_replace": openapi_shapes.job_bodies,
        "jobs_change": openapi_shapes.patch_body,
    }.get(endpoint.name)
    return build_schema() if build_schema else shapes[_type_key(endpoint.body)]


def _query(param: Param) -> dict[str, Any]:
    parameter: dict[str, Any] = {
        "name": param.name,
        "in": "query",
        "schema": param.schema,
        "description": param.meaning,
    }
    if param.required:
        parameter["required"] = True
    if param.schema.get("type") == "array":
        # Words separated by commas.
        parameter |= {"style": "form", "explode": False}
    return parameter


def _parameters(endpoint: Endpoint) -> list[dict[str, Any]]:
    parameters: list[dict[str, Any]] = [
        {
            "name": name,
            "in": "path",
            "required": True,
            "schema": endpoint.key.schema,
            "description": endpoint.key.meaning,
        }
        for name in re.findall(r"{(\w+)}", endpoint.path)
    ]
    parameters += [_query(param) for param in endpoint.query]
    parameters += [
        {
            "name": name,
            "in": "header",
            "schema": openapi_shapes.HEADER_SHAPES[name],
            "description": _HEADERS[name],
        }
        for name in endpoint.headers
    ]
    return parameters


def _responses(endpoint: Endpoint, shapes: dict[str, Any]) -> dict[str, Any]:
    success: dict[str, Any] = {"description": "Done"}
    if endpoint.status != 204:
        success["content"] = {endpoint.media: {"schema": _success_schema(endpoint, shapes)}}
        if endpoint.media == "text/plain":
            success["content"]["text/event-stream"] = {"schema": openapi_shapes.EVENT}
    codes = {*endpoint.errors, 400, 431, 500, 503}
    if endpoint.scope is not None:
        codes |= {401, 403, 429}
    if endpoint.body is not None:
        codes |= {408, 413, 415, 422}
    problem = {"application/problem+json": {"schema": shapes[_type_key(Problem)]}}
    failures = {
        str(code): {"description": _REASONS[code], "content": problem} for code in sorted(codes)
    }
    return {str(endpoint.status): success, **failures}


def _success_schema(endpoint: Endpoint, shapes: dict[str, Any]) -> dict[str, Any]:
    if endpoint.media != "application/json":
        return {"type": "string"}
    if endpoint.name == "openapi":
        return {"type": "object"}
    data = shapes[_type_key(endpoint.answer)]
    properties: dict[str, Any] = {
        "data": {"type": "array", "items": data} if endpoint.many else data,
        "success": {"type": "boolean", "const": True},
        "notes": {"type": "array", "items": {"type": "string"}},
        "note_codes": {"type": "array", "items": {"type": ["string", "null"]}},
        "parts": {"type": "object"},
    }
    if endpoint.many:
        properties["page"] = shapes[_type_key(PageOut)]
    return {"type": "object", "required": ["data", "success"], "properties": properties}


def _schemes() -> dict[str, Any]:
    bearer = "The text <api_key>:<secret>."
    return {
        "apiKey": {"type": "apiKey", "in": "header", "name": "x-api-key"},
        "secretKey": {"type": "apiKey", "in": "header", "name": "x-secret-key"},
        "bearer": {"type": "http", "scheme": "bearer", "description": bearer},
        "basic": {"type": "http", "scheme": "basic"},
    }
