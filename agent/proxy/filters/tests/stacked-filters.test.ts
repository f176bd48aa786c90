// Sends seeded random traffic through two agents with a preempted script, compression, a body limit,
// an error page and retries. The network splits the bytes, and both ends stall and reset.
import { expect, test } from "bun:test";
import { SeededRandom } from "#agent/base/clock.ts";
import type { Stream } from "#agent/base/net/net.ts";
import { installPlugins } from "#agent/proxy/filters/plugins/filter.ts";
import { sampleSize } from "#test/support/base/full-tier.ts";
import { TextEnd } from "#test/support/base/text-stream.ts";
import { policy, retryingResets } from "#test/support/gateway/gateway-api-yaml.ts";
import { GatewayMesh } from "#test/support/gateway/gateway-mesh.ts";
import { decompress } from "#test/support/http/decompress.ts";
import { turnsUntil } from "#test/support/plugins/harness.ts";
import { changeWorkload, pluginConfig } from "#test/support/plugins/plugin-hop.ts";
import { preemptingRuntime } from "#test/support/plugins/sandbox-runtime.ts";

const BODY_BYTES_MAX = 8_192;
const POLICIES = [
  ["Compression", "minBytes: 64"],
  ["BodyLimit", "maxSize: 8Ki"],
  ["ErrorPage", "pages: [{ statuses: [500], interceptErrors: true, body: sorry }]"],
] as const;

/** Leaves each message as it is, unless it reads the bytes of another. */
const SCRIPT = `
  local function work() for i = 1, 20000 do end end
  local function copy(body) work() body:setBytes(body:getBytes(0, body:length())) end
  function envoy_on_request(h)
    local action = h:headers():get("x-script")
    if action == "pass" then return end
    work()
    if action == "deny" then h:respond({ [":status"] = "403" }, h:headers():get(":path")) end
    if action == "buffer" and h:body() then copy(h:body()) end
    if action == "stream" then for chunk in h:bodyChunks() do copy(chunk) end end
  end
  envoy_on_response = envoy_on_request`;
const ACTIONS = ["pass", "work", "buffer", "stream"];
const FAULTS = [
  "deny",
  "too_large",
  "retried_status",
  "retried_reset",
  "error",
  "truncated",
  "early_response",
] as const;
const TURNS_BEFORE_RESET = [1, 10, 30, 100, ...Array<number>(20).fill(Number.POSITIVE_INFINITY)];

interface Call {
  readonly path: string;
  readonly fault: (typeof FAULTS)[number] | undefined;
  readonly upload: string;
  readonly download: string;
  attempts: number;
  isUploaded?: true;
}

/** Removes the first message from the received text, if it is complete. */
function takeMessage(end: TextEnd): { head: string; content: string } | undefined {
  const { text } = end;
  let at = text.indexOf("\r\n\r\n") + 4;
  if (at < 4) return undefined;
  const head = text.slice(0, at);
  const length = /content-length: (\d+)/.exec(head)?.[1];
  let body = "";
  if (head.includes("transfer-encoding: chunked"))
    for (let size = -1; size !== 0; ) {
      const start = text.indexOf("\n", at) + 1;
      if (start === 0) return undefined;
      size = Number(BigInt(`0x${text.slice(at, start)}`)); // throws if it is malformed
      body += text.slice(start, start + size);
      at = start + size + 2;
    }
  else if (length !== undefined || end.hasEnded) {
    body = text.slice(at, at + Number(length ?? text.length));
    at += Number(length ?? body.length);
  } else return undefined;
  if (at > text.length) return undefined;
  end.text = text.slice(at);
  const encoding = /content-encoding: (\w+)/.exec(head)?.[1];
  return { head, content: decompress(encoding, Buffer.from(body, "latin1")).toString() };
}

class Traffic {
  readonly world: GatewayMesh;
  readonly calls = new Map<string, Call>();
  readonly #random: SeededRandom;

  constructor(seed: number) {
    this.#random = new SeededRandom(seed);
    const network = { splits: this.#pick([true, false]), windowBytes: this.#pick([2_048, 65_536]) };
    const sharesConnections = this.#pick([true, false]);
    this.world = new GatewayMesh("", [], {}, { seed, network, sharesConnections });
    const policies = POLICIES.map(([kind, fields]) =>
      policy(
        kind,
        fields,
        this.#pick([undefined, "name: web", "name: all, namespace: istio-system"]),
      ),
    );
    this.world.use(new GatewayMesh(retryingResets(2) + policies.join("")).resources);
    this.world.mesh.server.network.listen(8_080, (stream) => this.#serve(stream));
  }

  async addScripts(): Promise<void> {
    const { client, server, clock } = this.world.mesh;
    for (const host of this.#pick([[client], [server], [client, server]])) {
      installPlugins(host.plane, (await preemptingRuntime(clock)).runtime);
      const plugins = (["authn", "router"] as const)
        .slice(this.#pick([0, 1]))
        .map((phase) => pluginConfig(phase, { phase, code: { is: "lua", source: SCRIPT } }));
      changeWorkload(host, { plugins });
    }
  }

  /** One client. Yields while it waits. */
  *sendCalls(count: number): Generator<undefined> {
    let client: TextEnd | undefined;
    for (let i = 0; i < count; i++) {
      client ??= this.world.dial(80) as TextEnd;
      const call = this.#send(client);
      let turnsLeft = this.#pick(TURNS_BEFORE_RESET);
      let response: ReturnType<typeof takeMessage>;
      do {
        yield;
        response = takeMessage(client);
      } while (!response && !client.closed && !client.hasEnded && --turnsLeft > 0);
      const outcome = response ? `${response.head.slice(9, 12)} ${response.content}` : "reset";
      if (turnsLeft > 0)
        expect(outcome, `${call.path} ${call.fault}`).toMatch(expectedOutcome(call));
      while (outcome.startsWith("200") && !call.isUploaded) yield;
      if (response && !response.head.includes("connection: close")) continue;
      client.stream?.reset();
      client = undefined;
    }
    client?.end();
  }

  #send(client: TextEnd): Call {
    const path = `/${this.calls.size}`;
    const fault = this.#pick([undefined, this.#pick(FAULTS)]);
    const uploadBytes =
      fault === "too_large"
        ? BODY_BYTES_MAX + this.#pick([1, 20_000])
        : this.#pick([0, 10, BODY_BYTES_MAX]);
    const upload = this.#content(uploadBytes);
    const download = this.#content(this.#pick([10, 3_000, 20_000]));
    const call = { path, fault, upload, download, attempts: 0 };
    this.calls.set(path, call);
    const action = fault === "deny" ? fault : this.#pick(ACTIONS);
    const encoding = this.#pick(["identity", "gzip", "br", "zstd"]);
    const text = `PUT ${path} HTTP/1.1\r\nhost: a\r\nx-script: ${action}\r\naccept-encoding: ${encoding}\r\n${this.#framed(upload)}`;
    const gapMs = this.#pick([0, 40]);
    for (const [index, piece] of (text.match(/.{1,2000}/gs) ?? []).entries())
      this.world.mesh.clock.after(index * gapMs, () => client.send(piece));
    this.#stall(client);
    return call;
  }

  #serve(stream: Stream): void {
    const app = new TextEnd().attach(stream);
    this.#stall(app);
    app.onText = () => {
      const call = this.calls.get(/^PUT (\S+) .*?\r\n\r\n/s.exec(app.text)?.[1] ?? "");
      if (call === undefined) return;
      const isEarly = call.fault === "early_response";
      if (isEarly && call.attempts === 0) this.#respond(app, call);
      const request = takeMessage(app);
      if (request === undefined) return;
      call.isUploaded = true;
      expect(request.content).toBe(call.upload);
      expect(["deny", "too_large"]).not.toContain(call.fault ?? "");
      if (!isEarly) this.#respond(app, call);
      this.#stall(app);
    };
  }

  #respond(app: TextEnd, call: Call): void {
    const { fault, download } = call;
    const isFirst = call.attempts++ === 0;
    const status = fault === "error" ? 500 : fault === "retried_status" && isFirst ? 503 : 200;
    const head = `HTTP/1.1 ${status} X\r\ncontent-type: text/plain\r\nx-script: ${this.#pick(ACTIONS)}\r\n`;
    if (fault === "retried_reset" && isFirst) app.stream?.reset();
    else if (fault === "truncated" || (call.isUploaded && this.#random.unit() < 0.2)) {
      app.send(
        head + (fault === "truncated" ? this.#framed(download).slice(0, -5) : `\r\n${download}`),
      );
      app.end();
    } else app.send(head + this.#framed(download));
  }

  #stall({ stream }: TextEnd): void {
    if (this.#random.unit() < 0.7) return;
    stream?.pause();
    this.world.mesh.clock.after(this.#random.unit() * 300, () => stream?.resume());
  }

  /** The last header, and the body. */
  #framed(content: string): string {
    if (this.#pick([true, false])) return `content-length: ${content.length}\r\n\r\n${content}`;
    const chunks = content.replace(
      /.{1,3000}/g,
      (part) => `${part.length.toString(16)}\r\n${part}\r\n`,
    );
    return `transfer-encoding: chunked\r\n\r\n${chunks}0\r\n\r\n`;
  }

  #content(length: number): string {
    let text = "";
    while (text.length < length) text += this.#random.int32();
    return text.slice(0, length);
  }

  #pick<T>(choices: readonly T[]): T {
    return choices[Math.floor(this.#random.unit() * choices.length)] as T;
  }
}

function expectedOutcome({ fault, path, download }: Call): RegExp {
  if (fault === "too_large") return /^413 /;
  if (fault === "error") return /^500 sorry$/;
  if (fault === "truncated") return /^(?:reset|503 )/;
  return new RegExp(fault === "deny" ? `^403 ${path}$` : `^200 ${download}$`);
}

const SEEDS = Array.from({ length: sampleSize(10) }, (_, index) => index + 1);

test.each(SEEDS)(
  "stacked filters keep each body intact, and free everything (seed %d)",
  async (seed) => {
    const traffic = new Traffic(seed);
    await traffic.addScripts();
    const { client, server, clock, bugs } = traffic.world.mesh;
    let clients = Array.from({ length: 3 }, () => traffic.sendCalls(8));
    await turnsUntil(() => {
      clock.pass(1);
      clients = clients.filter((calls) => !calls.next().done);
      return clients.length === 0 || bugs.length > 0;
    });
    for (const { plane } of [client, server]) plane.drain.start();
    await turnsUntil(() => {
      clock.pass(1);
      return client.plane.openConnections + server.plane.openConnections === 0 || bugs.length > 0;
    });
    expect(bugs).toEqual([]);
    for (const {
      plane: { context },
    } of [client, server])
      expect([context.pausedRequestQuota.used, context.pausedByteQuota.used]).toEqual([0, 0]);
  },
);
