// Plug-ins that hold, change and stop messages at seeded points, in the real data path. They are
// written in TypeScript, because no script could reach every state of the pipeline.
import { expect, test } from "bun:test";
import { SeededRandom } from "#agent/base/clock.ts";
import type {
  Direction,
  PluginRuntime,
  PluginStream,
  StreamAction,
  StreamHost,
} from "#agent/plugin/plugin.ts";
import { PHASES } from "#agent/proxy/filters/plugins/plugin-chain.ts";
import { readMessage } from "#test/differential/http1-text.ts";
import { sampleSize } from "#test/support/base/full-tier.ts";
import { Hop, WAYS } from "#test/support/http/one-hop.ts";
import { changeWorkload, pluginConfig, withPlugins } from "#test/support/plugins/plugin-hop.ts";

const SEEDS = Number(process.env["PLUGIN_SEEDS"] ?? sampleSize(200));
const REQUESTS = 3;

function messagesIn(text: string) {
  const messages = [];
  for (let read = readMessage(text); read; read = readMessage(read.rest))
    messages.push(read.message);
  return messages;
}

class Scenario implements PluginRuntime {
  readonly random: SeededRandom;
  readonly hop: Hop;
  readonly host;
  readonly count: number;
  readonly #isHostile: boolean;
  streams = 0;
  loaded = 0;
  /** True if the app answers the first bytes of a connection, and nothing else. */
  respondsEarly = false;

  constructor(seed: number, isHostile: boolean) {
    this.random = new SeededRandom(seed);
    this.#isHostile = isHostile;
    const way = this.pick([...WAYS, "mesh"] as const);
    const answered = new Map<number, number>();
    this.hop = new Hop(
      (end, nth) => {
        const requests = this.respondsEarly ? [{ body: "ok" }] : messagesIn(end.text);
        const fresh = requests.slice(answered.get(nth) ?? 0);
        answered.set(nth, requests.length);
        return fresh.map(({ body }) => this.framed("HTTP/1.1 200 OK", body)).join("") || undefined;
      },
      { way, seed, travel: this.pick(["whole", "pieces"] as const), wire: "shared connection" },
    );
    const phases = PHASES.flatMap((phase) =>
      Array<typeof phase>(this.pick([0, 0, 1, 2])).fill(phase),
    );
    const plugins = [...phases, "router" as const].map((phase, i) =>
      pluginConfig(`p${i}`, { phase, failStrategy: this.pick(["open", "close"] as const) }),
    );
    this.count = plugins.length;
    this.host = withPlugins(this.hop, way, this, { plugins });
  }

  pick<T>(choices: readonly T[]): T {
    return choices[Math.floor(this.random.unit() * choices.length)] as T;
  }

  framed(head: string, body: string): string {
    if (this.pick([true, false])) return `${head}\r\ncontent-length: ${body.length}\r\n\r\n${body}`;
    const chunks = (body.match(/.{1,40}/g) ?? []).map(
      (one) => `${one.length.toString(16)}\r\n${one}\r\n`,
    );
    const trailer = this.pick(["", "x-sum: 1\r\n"]);
    return `${head}\r\ntransfer-encoding: chunked\r\n\r\n${chunks.join("")}0\r\n${trailer}\r\n`;
  }

  /** Sends pipelined requests, and returns their bodies. */
  sendAll(): string[] {
    const bodies = Array.from({ length: REQUESTS }, (_, i) =>
      `<${i}>`.repeat(this.pick([0, 1, 90])),
    );
    for (const body of bodies)
      this.hop.client.send(this.framed("POST / HTTP/1.1\r\nhost: server", body));
    return bodies;
  }

  /** Passes time until the client has all responses or is disconnected. */
  settle(): void {
    const { hop } = this;
    const isDone = () => hop.isOver || messagesIn(hop.client.text).length === REQUESTS;
    for (let ms = 100; ms < 300_000 && !isDone(); ms *= 2) hop.pass(ms);
  }

  load(): ReturnType<PluginRuntime["load"]> {
    this.loaded++;
    return { open: (host) => this.#open(host), release: () => void this.loaded-- };
  }

  /** Adds a header, and a dot after each `<` of the body. */
  #open(host: StreamHost): PluginStream {
    this.streams++;
    const later = (task: () => void) => this.hop.mesh.clock.after(this.pick([0, 1, 30]), task);
    const release = (direction: Direction): "continue" => {
      const text = Buffer.from(host.body(direction)).toString();
      if (text !== "") host.setBody(direction, Buffer.from(text.replaceAll("<", "<.")));
      return "continue";
    };
    const act = (direction: Direction, isEnd: boolean): StreamAction => {
      if (this.#isHostile && this.random.unit() < 0.04)
        this.pick([later, (task: () => void) => task()])(() => this.#misbehave(host, direction));
      const next = () => (isEnd || this.pick([true, false]) ? release(direction) : "buffer");
      if (this.pick([true, true, false])) return next();
      later(() => host.resume(direction, next()));
      return "wait";
    };
    return {
      is: "stream",
      onHeaders: (direction, isEnd) => {
        host.headers(direction)?.add("x-seen", "1");
        if (!this.#isHostile || this.pick([true, true, false]))
          host.headers(direction)?.remove("content-length");
        return act(direction, isEnd);
      },
      onBody: (direction, _length, isEnd) => act(direction, isEnd),
      onTrailers: (direction) => act(direction, true),
      wants: () => true,
      close: () => void this.streams--,
    };
  }

  #misbehave(host: StreamHost, direction: Direction): void {
    this.pick([
      () => host.respond({ status: 418, headers: [], body: Buffer.from("no") }),
      () => host.fail({ is: "failure", reason: "trap", message: "" }),
      () => host.reset(),
      () => host.resume(direction, this.pick(["continue", "buffer"] as const)),
      () => host.setBody(direction, Buffer.from("GET /smuggled HTTP/1.1 ")),
      () => host.headers(direction)?.set("content-length", this.pick(["0", "2", "900"])),
      () => host.headers(direction)?.set(":status", this.pick(["204", "304", "500"])),
      () => this.hop.mesh.clock.after(0, () => this.hop.apps.at(-1)?.stream?.reset()),
      () => this.hop.mesh.clock.after(0, () => changeWorkload(this.host, { plugins: undefined })),
    ])();
  }

  expectNothingLeft(): void {
    changeWorkload(this.host, { plugins: undefined });
    this.hop.expectNothingLeft();
    const { pausedBytes, pausedRequests } = this.host.plane.context;
    expect([this.streams, this.loaded, pausedBytes, pausedRequests]).toEqual([0, 0, 0, 0]);
  }
}

function forEachSeed(isHostile: boolean, check: (scenario: Scenario) => void): void {
  for (let seed = 1; seed <= SEEDS; seed++) {
    const scenario = new Scenario(seed, isHostile);
    try {
      check(scenario);
      scenario.expectNothingLeft();
    } catch (cause) {
      throw new Error(`seed ${seed}: ${cause}`);
    }
  }
}

test("each plug-in sees each head and each body byte once, wherever plug-ins pause", () => {
  forEachSeed(false, (scenario) => {
    const { hop, count } = scenario;
    const bodies = scenario.sendAll();
    if (scenario.pick([true, false])) hop.client.end();
    scenario.settle();
    const summary = (text: string) =>
      messagesIn(text).map(({ body, fields }) => [
        body,
        fields.filter(([name]) => name === "x-seen").length,
      ]);
    const after = (dots: number) =>
      bodies.map((one) => [one.replaceAll("<", `<${".".repeat(dots)}`), count]);
    expect(summary(hop.seen)).toEqual(after(count));
    expect(summary(hop.client.text)).toEqual(after(2 * count));
  });
});

test("plug-ins that misbehave leave no request hanging, and break no framing", () => {
  forEachSeed(true, (scenario) => {
    const { hop } = scenario;
    scenario.sendAll();
    scenario.settle();
    const responses = messagesIn(hop.client.text);
    if (!hop.isOver) expect(responses).toHaveLength(REQUESTS);
    for (const { start } of responses) expect(start).toMatch(/^[2-5]\d\d$/);
    for (const { start } of hop.apps.flatMap(({ text }) => messagesIn(text)))
      expect(start).toBe("POST /");
  });
});

test.each([false, true])(
  "a body after a 2xx response passes each plug-in (hostile: %p)",
  (isHostile) => {
    forEachSeed(isHostile, (scenario) => {
      const { hop, count } = scenario;
      scenario.respondsEarly = true;
      const request = scenario.framed("POST / HTTP/1.1\r\nhost: server", "<a>".repeat(90));
      for (const piece of request.match(/.{1,80}/gs) ?? []) {
        hop.client.send(piece);
        hop.pass(scenario.pick([1, 300]));
      }
      hop.client.end();
      scenario.settle();
      expect(hop.isOver).toBe(true);
      if (isHostile) return;
      expect([hop.seen, hop.client.text].flatMap(messagesIn).map(({ body }) => body)).toEqual([
        `<${".".repeat(count)}a>`.repeat(90),
        "ok",
      ]);
    });
  },
);

test("a client that leaves at any point frees its plug-in streams and buffers", () => {
  forEachSeed(false, (scenario) => {
    scenario.sendAll();
    scenario.hop.pass(Math.floor(scenario.random.unit() * 100));
  });
});
