// A data thread's tracer: continues or starts a request's trace, and makes the sampling decision.
// An unsampled request allocates nothing, unless it has B3 headers.
import type { Random } from "#agent/base/clock.ts";
import type { Tracing } from "#agent/policy/telemetry.ts";
import type { RequestHead } from "#agent/protocol/http1/head.ts";
import { OtlpWriter } from "#agent/protocol/otlp/otlp-writer.ts";
import { FORMATS, formatsAmong, TraceContext } from "#agent/protocol/trace-context.ts";
import type { ClientView } from "#agent/proxy/context/mesh-view.ts";
import type { ProxyContext } from "#agent/proxy/context/proxy-context.ts";
import type { RequestTrace, RequestTracer } from "#agent/proxy/http/request/request-trace.ts";
import { type OtlpExporter, resourceOf } from "./otlp-exporter.ts";
import { ATTRIBUTES, Span, type SpanDeps, type SpanSource } from "./span.ts";

const FREE_SPANS_MAX = 256;

export interface TracerDeps {
  readonly proxy: ProxyContext;
  readonly exporter: OtlpExporter;
  /** For ids and sampling. Its sequence must differ from that of every other thread in the mesh. */
  readonly random: Random;
  /** The current Unix time in milliseconds, with a fraction. */
  preciseWallMs(): number;
  /** Reads an environment variable of the agent. */
  variable(name: string): string | undefined;
}

interface Source extends SpanSource {
  /** Bit mask of the rule's propagation formats. */
  readonly formats: number;
}

export class Tracer implements RequestTracer {
  readonly #deps: TracerDeps;
  readonly #context = new TraceContext();
  readonly #sources = new WeakMap<Tracing, Source>();
  readonly #spans: Span[] = [];
  readonly #spanDeps: SpanDeps;
  readonly #unsampled: RequestTrace;
  /** The formats to write for the current request, and its side. */
  #formats = 0;
  #isClient = false;

  constructor(deps: TracerDeps) {
    this.#deps = deps;
    const propagate: RequestTrace["propagate"] = (head, plan, tail) => {
      // A destination outside the mesh gets the request's trace headers unchanged.
      if (this.#isClient && plan.cluster?.view.service === undefined) return;
      // A route's own edits of trace headers win.
      this.#context.write(this.#formats & ~formatsAmong(plan.request.drops), head, tail);
    };
    this.#unsampled = { propagate, responding() {}, end() {} };
    this.#spanDeps = {
      propagate,
      preciseWallMs: deps.preciseWallMs,
      release: (span) => {
        if (this.#spans.length < FREE_SPANS_MAX) this.#spans.push(span);
      },
    };
  }

  begin(rule: Tracing, head: RequestHead, waitedMs: number): RequestTrace | undefined {
    const source = this.#sources.get(rule) ?? this.#newSource(rule);
    if (source === undefined) return undefined;
    const context = this.#context;
    const { random } = this.#deps;
    context.read(head);
    const decided = context.isSampled;
    if (decided === undefined && rule.percent === 0) return undefined;
    // An earlier decision not to sample passes unchanged, and is only added in the formats that
    // lack it.
    const formats =
      decided === false ? source.formats & ~context.formats : source.formats | context.formats;
    this.#formats = formats & ~context.otherFormats;
    if (decided === false && this.#formats === 0) return undefined;
    this.#isClient = rule.side === "client";
    const isSampled = decided ?? random.unit() * 100 < rule.percent;
    context.decide(isSampled, random);
    if (!isSampled) return this.#unsampled;
    const span = this.#spans.pop() ?? new Span(source, this.#spanDeps);
    span.begin(source, context, head, waitedMs);
    return span;
  }

  /** Returns undefined for a rule from an earlier snapshot whose workload is gone. */
  #newSource(rule: Tracing): Source | undefined {
    const { proxy, exporter, variable } = this.#deps;
    const { view } = proxy;
    const client = [undefined, ...(view?.snapshot.workloads.keys() ?? [])]
      .map((workload) => view?.client(workload))
      .find((one) => one?.telemetry?.tracing?.[rule.side] === rule);
    if (client === undefined) return undefined;
    const detected = rule.readsEnvironment ? variable("OTEL_RESOURCE_ATTRIBUTES") : undefined;
    const resource = { ...attributesIn(detected), ...resourceOf(client) };
    const custom = new Set(rule.tags.map(({ name }) => name));
    const source: Source = {
      rule,
      queue: exporter.queue({ collector: rule.collector, signal: "traces", client, resource }),
      fixed: fixedAttributes(rule, client, variable),
      custom: custom.size === 0 ? undefined : custom,
      shared: new WeakMap(),
      formats: rule.formats.reduce((bits, format) => bits | FORMATS[format], 0),
    };
    this.#sources.set(rule, source);
    return source;
  }
}

/** Encodes the tags that do not depend on the request. */
function fixedAttributes(
  rule: Tracing,
  client: ClientView,
  variable: TracerDeps["variable"],
): Uint8Array {
  const tags = new Map<string, string | undefined>(rule.hasIstioTags ? istioTags(client) : []);
  for (const tag of rule.tags) {
    const given = tag.variable === undefined ? undefined : variable(tag.variable);
    tags.set(tag.name, tag.header === undefined ? (given ?? tag.value) : undefined);
  }
  const writer = new OtlpWriter();
  for (const [key, value] of tags)
    if (value !== undefined) writer.attribute(ATTRIBUTES, key, value);
  return writer.written;
}

const istioTags = ({ mesh, party }: ClientView): [string, string][] => [
  ["istio.mesh_id", mesh.snapshot.trustDomain],
  ["istio.namespace", party.namespace],
  ["istio.canonical_service", party.app],
  ["istio.canonical_revision", party.version === "unknown" ? "latest" : party.version],
];

/** `KEY=VALUE,...` with percent-encoded values: https://opentelemetry.io/docs/specs/otel/resource/sdk/ */
function attributesIn(text = ""): Record<string, string> {
  const pairs = [...text.matchAll(/\s*([^=,]*[^=,\s])\s*=([^,]*)/g)].map(([, key, value = ""]) => [
    key,
    new URLSearchParams(`v=${value.trim().replace(/[+&]/g, encodeURIComponent)}`).get("v"),
  ]);
  return Object.fromEntries(pairs);
}
