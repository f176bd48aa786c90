// Passes one sample request and its response through the proxy's own plug-in pipeline.
import type { Sample, SampleResponse, SampleResult } from "#agent/api/extensions/plugin-samples.ts";
import { toByteString } from "#agent/base/bytes.ts";
import { Waiters } from "#agent/os/sys/waiters.ts";
import { BodyBuffer } from "#agent/plugin/http/body-buffer.ts";
import { type Field, MessageHeaders, receivedField } from "#agent/plugin/http/message-headers.ts";
import { Pipeline } from "#agent/plugin/http/pipeline.ts";
import type { LoadedPlugin, Message } from "#agent/plugin/http/stage.ts";
import type { HttpMessage } from "#agent/plugin/plugin.ts";
import type { HeaderField } from "#agent/policy/routing.ts";
import { messageProperty } from "#agent/proxy/filters/plugins/properties.ts";
import { replyFor } from "#agent/proxy/filters/plugins/replies.ts";
import { textOf } from "#agent/proxy/filters/plugins/wire.ts";

/** Samples' calls complete at once, so only a plug-in that waits for a tick needs any time. */
const PAUSE_MS_MAX = 3_000;
const SHOWN_BYTES_MAX = 2_048;
const NO_MESSAGE: HttpMessage = { headers: [], body: new Uint8Array(0), trailers: [] };

const fieldsOf = (written: SampleResponse["headers"] = {}): HeaderField[] =>
  Object.entries(written).flatMap(([name, values]) =>
    [values].flat().map((value): HeaderField => [name.toLowerCase(), toByteString(String(value))]),
  );

function messageOf(
  pseudo: SampleResponse["headers"],
  { headers, body = "", trailers }: SampleResponse,
): HttpMessage {
  const bytes = Buffer.from(body);
  const length = body === "" || trailers !== undefined ? {} : { "content-length": bytes.length };
  return {
    headers: fieldsOf({ ...pseudo, ...headers, ...length }),
    body: bytes,
    trailers: fieldsOf(trailers),
  };
}

export const responseOf = (sample: SampleResponse = {}) =>
  messageOf({ ":status": sample.status ?? 200 }, sample);

export class SampleExchange {
  readonly sample: Sample;
  readonly events: string[] = [];
  readonly failures: string[] = [];
  readonly #pipeline: Pipeline;
  readonly #waiters = new Waiters();

  constructor(sample: Sample, plugins: readonly LoadedPlugin[]) {
    this.sample = sample;
    const properties = new Map(Object.entries(sample.properties ?? {}));
    this.#pipeline = new Pipeline(plugins, {
      wake: () => queueMicrotask(() => this.#waiters.wake()),
      onSkipped: ({ name }, { message }) =>
        this.failures.push(`${name} was skipped (FAIL_OPEN): ${message}`),
      property: (name) => properties.get(name) ?? messageProperty(name, this.#pipeline),
    });
  }

  async run(): Promise<SampleResult> {
    const { request: written = {}, response, expectStatus } = this.sample;
    const { method = "GET", path = "/", host = "example.com" } = written;
    const request = messageOf(
      { ":authority": host, ":path": path, ":method": method, ":scheme": "http" },
      written,
    );
    const forwarded = await this.#pass(this.#pipeline.request, request);
    const early = this.#takeReply();
    const filtered = await this.#pass(
      this.#pipeline.response,
      early?.message ?? responseOf(response),
    );
    const late = this.#takeReply();
    this.#pipeline.close();
    const sent = late?.message ?? filtered;
    const status = Number(new Map(sent.headers).get(":status"));
    if (status !== (expectStatus ?? status))
      this.failures.push(`expected the status ${expectStatus}`);
    return {
      request: `${method} ${path}`,
      status,
      repliedBy: (late ?? early)?.by,
      requestChanges: early ? [] : changesOf(request, forwarded),
      responseChanges: changesOf(early || late ? NO_MESSAGE : responseOf(response), sent),
      events: [...this.events],
      failures: [...this.failures],
    };
  }

  async #pass(message: Message, { headers, body, trailers }: HttpMessage): Promise<HttpMessage> {
    const pipeline = this.#pipeline;
    const received = (fields: readonly HeaderField[]): Field[] =>
      fields.map((one) => receivedField(...one));
    pipeline.addHeaders(message, new MessageHeaders(message.direction, received(headers)));
    if (body.length > 0) pipeline.addBody(message, new BodyBuffer(Uint8Array.from(body)));
    pipeline.end(
      message,
      trailers.length === 0 ? undefined : new MessageHeaders("trailers", received(trailers)),
    );
    const isDone = (): boolean => {
      pipeline.advance();
      return message.isEnded || pipeline.interruption !== undefined;
    };
    while (!isDone()) {
      await this.#waiters.until(PAUSE_MS_MAX, isDone);
      if (!isDone())
        pipeline.waitingStage(message.direction)?.fail({
          is: "failure",
          reason: "timeout",
          message: `it paused the ${message.direction} for ${PAUSE_MS_MAX} ms`,
        });
    }
    return {
      headers: message.headers?.entries() ?? [],
      body: message.body?.content ?? NO_MESSAGE.body,
      trailers: message.trailers?.entries() ?? [],
    };
  }

  #takeReply(): { by: string; message: HttpMessage } | undefined {
    const { interruption } = this.#pipeline;
    if (interruption === undefined) return undefined;
    const { name: by } = interruption.by;
    const {
      status,
      fields,
      details,
      body: text,
      bytes: body = Buffer.from(text),
    } = replyFor(interruption);
    if (details !== "plugin_response")
      this.failures.push(
        `${by}: ${interruption.is === "failure" ? interruption.failure.message : details}`,
      );
    this.#pipeline.stopRequest();
    const own = fields.map(([name, value]): HeaderField => [name, toByteString(value)]);
    return { by, message: { headers: [[":status", `${status}`], ...own], body, trailers: [] } };
  }
}

function changesOf(before: HttpMessage, after: HttpMessage): string[] {
  const hasNewBody = Buffer.compare(before.body, after.body) !== 0;
  const linesOf = ({ headers, trailers }: HttpMessage): string[] => [
    ...headers.map(([name, value]) => `${name}: ${textOf(value)}`),
    ...trailers.map(([name, value]) => `trailer ${name}: ${textOf(value)}`),
  ];
  const onlyIn = (one: HttpMessage, other: HttpMessage, sign: string): string[] => {
    const lines = linesOf(one);
    for (const line of linesOf(other))
      if (lines.includes(line)) lines.splice(lines.indexOf(line), 1);
    const text = Buffer.from(one.body.subarray(0, SHOWN_BYTES_MAX)).toString().trimEnd();
    if (hasNewBody && one.body.length > 0) lines.push(`body (${one.body.length} bytes): ${text}`);
    return lines.map((line) => `${sign} ${line}`);
  };
  return [...onlyIn(before, after, "-"), ...onlyIn(after, before, "+")];
}
