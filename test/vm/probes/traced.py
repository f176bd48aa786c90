"""An app traced by OpenTelemetry with its defaults, on port 7210. Port 4318 lists the exported spans: a line `TRACE PARENT` for each span whose
URL ends with the requested path."""

import threading
from socket import AF_INET6
from wsgiref.simple_server import WSGIServer, make_server

from opentelemetry import trace
from opentelemetry.instrumentation.wsgi import OpenTelemetryMiddleware
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

exported = InMemorySpanExporter()
provider = TracerProvider()
provider.add_span_processor(SimpleSpanProcessor(exported))
trace.set_tracer_provider(provider)


class Server(WSGIServer):
    address_family = AF_INET6


def app(_, start):
    start("200 OK", [])
    return [b"an answer"]


def collector(request, start):
    start("200 OK", [])
    for span in exported.get_finished_spans():
        if span.attributes["http.url"].endswith(request["PATH_INFO"]):
            parent = f"{span.parent.span_id:016x}" if span.parent else "none"
            yield f"{span.context.trace_id:032x} {parent}\n".encode()


threading.Thread(target=make_server("::", 4318, collector, Server).serve_forever).start()
make_server("::", 7210, OpenTelemetryMiddleware(app), Server).serve_forever()
