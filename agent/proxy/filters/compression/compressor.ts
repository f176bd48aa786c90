// Compresses one response. The head never waits. A body that arrives with it keeps a
// Content-Length. Any other body is sent in chunks, each of which the client can decode at once.
import { bytesOf, concat, NO_BYTES, readText } from "#agent/base/bytes.ts";
import type { DynamicQuota } from "#agent/base/dynamic-quota.ts";
import { Deadline, type Due } from "#agent/base/timer-wheel.ts";
import type {
  ContentEncoder,
  ContentEncoders,
  Encoding,
} from "#agent/contracts/filters/content-encoder.ts";
import { BodyReader } from "#agent/protocol/http1/body.ts";
import type { RequestHead, ResponseHead } from "#agent/protocol/http1/head.ts";
import type { ProxyContext } from "#agent/proxy/context/proxy-context.ts";
import type { FieldPlan } from "#agent/proxy/http/request/traffic-plan.ts";
import type {
  FilteredExchange,
  RequestReceiver,
  ResponseReceiver,
  StreamFilter,
} from "#agent/proxy/http/stream-filter.ts";
import { FAILURES } from "#agent/proxy/upstream/failure.ts";
import { ContentBuffer } from "./content-buffer.ts";
import type { CompressionCounters } from "./counters.ts";
import type { CompressionPolicy, Negotiation } from "./negotiation.ts";
import type { CompressionOverload } from "./overload.ts";
import { lastChunk, ResponseHeaders } from "./response-headers.ts";

/** Content is buffered up to these bounds, because larger pieces cost less. */
const BUFFER_BYTES = 65_536;
const BUFFER_MS = 4;
/** On a contended thread, the size of a read already fits its time slice. */
const CONTENDED_BUFFER_BYTES = 2_048;
const NEVER = Number.POSITIVE_INFINITY;
const CHUNKED = { bodyKind: "chunked", contentLength: -1 } as const;

interface CompressorConfig {
  readonly policy: CompressionPolicy;
  readonly negotiation: Negotiation;
  readonly counters: CompressionCounters;
  /** The workload's. */
  readonly namespace: string;
  readonly overload: CompressionOverload;
}

interface CompressorDeps extends Pick<ProxyContext["deps"], "clock" | "wheel" | "scheduler"> {
  readonly encoders: ContentEncoders;
  /** Responses that have an open encoder, by client and namespace. */
  readonly streams: DynamicQuota;
  /** Runs the task before the thread sleeps. */
  soon(task: () => void): void;
}

export class Compressor implements StreamFilter, Due {
  exchange: FilteredExchange | undefined;
  upstream: RequestReceiver | undefined;
  downstream: ResponseReceiver | undefined;
  readonly #config: CompressorConfig;
  readonly #deps: CompressorDeps;
  /** Undefined if the client accepts none. */
  readonly #encoding: Encoding | undefined;
  readonly #clientKey: string;
  readonly #ifNoneMatch: string;
  readonly #body = new BodyReader(true);
  /** Content that the encoder has not seen yet. */
  readonly #buffered = new ContentBuffer();
  /** Set from the head to the last chunk. Without it, the body passes unchanged. */
  #encoder: ContentEncoder | undefined;
  #hasLength = false;
  #sendAtMs = NEVER;
  #deadline: Deadline | undefined;

  constructor(
    config: CompressorConfig,
    request: RequestHead,
    clientKey: string,
    deps: CompressorDeps,
  ) {
    this.#config = config;
    this.#deps = deps;
    this.#encoding = config.negotiation.selectEncoding(request);
    this.#clientKey = clientKey;
    this.#ifNoneMatch = request.joined("if-none-match") ?? "";
    this.#body.watcher = this.#buffered;
  }

  onForward(_head: RequestHead, fields: Uint8Array): Uint8Array {
    return fields;
  }

  onRequestBody(bytes: Uint8Array, start: number, end: number): void {
    if (start < end) this.upstream?.onRequestBody(bytes, start, end);
  }

  onResponseHead(
    head: ResponseHead,
    plan: FieldPlan | undefined,
    stop: number,
    limit: number,
  ): boolean {
    const headers = new ResponseHeaders(head, plan);
    if (!headers.isNegotiated(this.#config.negotiation, this.#config.policy.minBytes))
      return this.downstream?.onResponseHead(head, plan, stop, limit) === true;
    headers.addVary();
    const isRange = head.status === 206 || headers.get("content-range") !== undefined;
    const encoding = isRange ? undefined : this.#encoding;
    let end = stop;
    if (encoding !== undefined && head.status === 304) {
      if (!this.#hasStrongTag(headers.get("etag"))) headers.markTransformed();
    } else if (encoding !== undefined) {
      const framing = plan?.isChunked === true ? CHUNKED : head;
      this.#hasLength = framing.bodyKind === "length";
      this.#body.begin(framing);
      end = this.#begin(encoding, head, headers, stop);
    }
    return this.downstream?.onResponseHead(head, headers.plan, end, 0) === true;
  }

  /** True if the client has the uncompressed variant. A 304 must repeat its tag (RFC 9111 4.3.4). */
  #hasStrongTag(etag: string | undefined): boolean {
    return this.#ifNoneMatch.split(",", 64).some((tag) => tag.trim() === etag);
  }

  /** Edits the head if the body will be compressed. Returns the end of the body in head.bytes. */
  #begin(encoding: Encoding, head: ResponseHead, headers: ResponseHeaders, stop: number): number {
    const output = head.bodyKind === "none" ? NO_BYTES : this.#beginBody(encoding, head, stop);
    if (output === undefined) {
      this.#buffered.take();
      return stop;
    }
    headers.markTransformed();
    headers.set("content-encoding", encoding.name);
    if (head.bodyKind === "none") return stop; // HEAD gets the headers of GET (RFC 9110 9.3.2)
    headers.setFraming(this.#encoder === undefined ? output.length : "chunked");
    head.bytes.set(output, head.headEnd); // over the longer original, so that one write sends all
    return head.headEnd + output.length;
  }

  /** Returns the bytes to send with the head, or undefined if the body stays uncompressed. */
  #beginBody(encoding: Encoding, head: ResponseHead, stop: number): Uint8Array | undefined {
    const { streams, clock, encoders } = this.#deps;
    const { policy, counters, namespace, overload } = this.#config;
    const body = this.#body;
    if (overload.isOverloaded(clock.nowMs())) return counters.count(encoding, "cpu_limit");
    body.scan(head.bytes, head.headEnd, stop);
    if (body.isDone && body.contentBytes < policy.minBytes) return undefined;
    const hasTrailers = body.trailerBytes > 1;
    if (body.isDone && !hasTrailers) {
      const encoder = encoders.open(encoding);
      const output = this.#encode(encoder);
      encoder.close();
      const isSmaller = output.length < body.contentBytes;
      counters.count(encoding, isSmaller ? "compressed" : "not_smaller");
      return isSmaller ? output : undefined;
    }
    if (!streams.hasCapacityFor(this.#clientKey, namespace))
      return counters.count(encoding, "stream_limit");
    streams.take(this.#clientKey, 1, namespace);
    this.#encoder = encoders.open(encoding);
    counters.count(encoding, "compressed");
    return NO_BYTES;
  }

  onResponseBody(bytes: Uint8Array, start: number, end: number): void {
    if (this.#encoder === undefined) this.downstream?.onResponseBody(bytes, start, end);
    else this.#body.scan(bytes, start, end);
  }

  /** A truncated body never gets here, so it gets neither the encoder's end nor the last chunk. */
  onResponseEnd(): void {
    this.#body.end();
    this.flush();
    if (this.#encoder === undefined) this.downstream?.onResponseEnd();
    else this.exchange?.giveUp(FAILURES.plugin_invalid_message); // its trailers were invalid
  }

  flush(): void {
    if (this.#encoder === undefined) return;
    const { clock, wheel, scheduler } = this.#deps;
    const bytesMax = scheduler.isContended ? CONTENDED_BUFFER_BYTES : BUFFER_BYTES;
    const nowMs = clock.nowMs();
    if (this.#body.isDone || nowMs >= this.#sendAtMs || this.#buffered.length >= bytesMax)
      this.#sendChunk(this.#encoder);
    if (this.#body.isDone) {
      this.close();
      return;
    }
    if (this.#buffered.length > 0 && this.#sendAtMs === NEVER) this.#scheduleSend(nowMs);
    if (this.#sendAtMs === NEVER) return;
    this.#deadline ??= new Deadline(wheel, this);
    this.#deadline.set(this.#sendAtMs);
  }

  /** A body without a length may be a stream. It waits only for frames that have already arrived. */
  #scheduleSend(nowMs: number): void {
    this.#sendAtMs = nowMs + BUFFER_MS;
    if (this.#hasLength) return;
    this.#deps.soon(() => {
      if (this.#encoder === undefined || this.#buffered.length === 0) return;
      this.#sendAtMs = nowMs;
      this.exchange?.wakeFilters();
    });
  }

  onDue(): void {
    this.exchange?.wakeFilters();
  }

  #sendChunk(encoder: ContentEncoder): void {
    const output = this.#encode(encoder);
    const { isDone, trailers, trailerBytes } = this.#body;
    const last = isDone ? lastChunk(readText(trailers, 0, trailerBytes)) : "";
    const chunk = concat([
      bytesOf(`${output.length.toString(16)}\r\n`),
      output,
      bytesOf(`\r\n${last}`),
    ]);
    this.downstream?.onResponseBody(chunk, 0, chunk.length);
  }

  /** Compresses the buffered content. The result is never empty. */
  #encode(encoder: ContentEncoder): Uint8Array {
    const content = this.#buffered.take();
    this.#sendAtMs = NEVER;
    const { clock, encoders } = this.#deps;
    const cpuBeforeMs = encoders.cpuMs();
    const output = encoder.write(content, this.#body.isDone);
    this.#config.overload.spend(encoders.cpuMs() - cpuBeforeMs, clock.nowMs());
    this.#config.counters.inputBytes.add(content.length);
    this.#config.counters.outputBytes.add(output.length);
    return output;
  }

  close(): void {
    if (this.#encoder === undefined) return;
    this.#encoder.close();
    this.#encoder = undefined;
    this.#deadline?.cancel();
    this.#deps.streams.take(this.#clientKey, -1, this.#config.namespace);
  }
}
