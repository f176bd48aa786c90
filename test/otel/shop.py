"""An app traced by OpenTelemetry: `shop.py NAME PORT RECEIVER [NEXT]`. It calls the URL NEXT, or without one queries a database.
It posts its spans to the URL RECEIVER as OTLP/JSON."""

import json
import sqlite3
import sys
from urllib.request import Request, urlopen
from wsgiref.simple_server import make_server

from opentelemetry import propagate, trace
from opentelemetry.instrumentation.wsgi import OpenTelemetryMiddleware
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor, SpanExporter, SpanExportResult

name, port, receiver, *following = sys.argv[1:]


class JsonExporter(SpanExporter):
    def export(self, spans):
        encoded = [
            {
                "traceId": f"{span.context.trace_id:032x}",
                "spanId": f"{span.context.span_id:016x}",
                "parentSpanId": f"{span.parent.span_id:016x}" if span.parent else "",
                "name": span.name,
                "kind": span.kind.value + 1,
                "startTimeUnixNano": str(span.start_time),
                "endTimeUnixNano": str(span.end_time),
            }
            for span in spans
        ]
        resource = {"attributes": [{"key": "service.name", "value": {"stringValue": name}}]}
        body = json.dumps({"resourceSpans": [{"resource": resource, "scopeSpans": [{"spans": encoded}]}]})
        urlopen(Request(receiver, body.encode(), {"content-type": "application/json"})).close()
        return SpanExportResult.SUCCESS


provider = TracerProvider()
provider.add_span_processor(BatchSpanProcessor(JsonExporter(), schedule_delay_millis=200))
trace.set_tracer_provider(provider)
tracer = trace.get_tracer(name)


def app(_, start):
    with tracer.start_as_current_span("call" if following else "SELECT", kind=trace.SpanKind.CLIENT):
        if following:
            headers = {}
            propagate.inject(headers)
            body = urlopen(Request(following[0], headers=headers)).read()
        else:
            body = sqlite3.connect(":memory:").execute("SELECT (6 * 7) || ' in stock'").fetchone()[0].encode()
    start("200 OK", [("content-type", "text/plain"), ("content-length", str(len(body)))])
    return [body]


server = make_server("0.0.0.0", int(port), OpenTelemetryMiddleware(app))
print("listening", flush=True)
server.serve_forever()
