// Reads spans out of OTLP/JSON, as agents and the OpenTelemetry Collector write it.
type Attributes = readonly { key: string; value: { stringValue?: string; intValue?: string } }[];

interface JsonSpan {
  readonly traceId: string;
  readonly spanId: string;
  readonly parentSpanId?: string;
  readonly traceState?: string;
  readonly name: string;
  readonly kind: number;
  readonly startTimeUnixNano: string;
  readonly endTimeUnixNano: string;
  readonly attributes?: Attributes;
  readonly status?: { readonly code?: number };
}

type Tags = Readonly<Record<string, string | number | undefined>>;
export interface SeenSpan extends JsonSpan {
  readonly tags: Tags;
  readonly resource: Tags;
}

const tagsOf = (attributes: Attributes = []): Tags =>
  Object.fromEntries(
    attributes.map(({ key, value }) => [key, value.stringValue ?? Number(value.intValue)]),
  );

export function spansIn(json: string): SeenSpan[] {
  const request: {
    resourceSpans?: { resource: { attributes: Attributes }; scopeSpans: { spans: JsonSpan[] }[] }[];
  } = JSON.parse(json);
  return (request.resourceSpans ?? []).flatMap(({ resource, scopeSpans }) =>
    scopeSpans
      .flatMap(({ spans }) => spans)
      .map((span) => ({
        ...span,
        tags: tagsOf(span.attributes),
        resource: tagsOf(resource.attributes),
      })),
  );
}
