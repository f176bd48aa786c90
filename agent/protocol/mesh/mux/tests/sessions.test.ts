// Tests when connections between agents are opened, replaced and closed.
import { expect, test } from "bun:test";
import type { Stream } from "#agent/base/net/net.ts";
import { CONFIG, echo, quiet, streamWorld, TARGET, talk } from "#test/support/network/mux-pair.ts";

test("peers of a draining server open new streams on other connections, and open streams finish", () => {
  const w = streamWorld(7);
  w.serve(echo);
  const before = talk(w, 1, 2_000_000);
  w.clock.pass(20);
  w.accepting.drain();
  expect(w.accepting.pollDrained()).toBe(false);
  w.clock.pass(30);
  const after = talk(w, 2, 1_000);
  w.clock.pass(20_000);
  expect([before.outcome.got, before.outcome.reason]).toEqual([2_000_000, undefined]);
  expect(after.outcome.got).toBe(1_000);
  expect(w.events).toContain("retiring");
  expect(before.stream.multiplexed?.isRetiring).toBe(true);
  expect(w.accepting.pollDrained()).toBe(true);
  expect(w.sessions.length).toBeGreaterThan(1);
});

test("a server has drained when its peers have closed their connections", () => {
  const w = streamWorld(11);
  w.serve(echo);
  talk(w, 1, 1_000);
  w.clock.pass(20);
  w.accepting.drain();
  for (let ms = 0; ms < 50; ms++) {
    expect(w.accepting.pollDrained()).toBe(w.sessions.every((one) => !one.isOpen));
    w.clock.pass(1);
  }
  expect(w.accepting.pollDrained()).toBe(true);
});

test("a draining server waits one second for a peer that does not close", () => {
  const w = streamWorld(12);
  w.serve(echo);
  const peer = w.network.dial({ ...TARGET, alpn: CONFIG.sessionAlpn }, quiet);
  w.clock.pass(20);
  w.accepting.drain();
  w.clock.pass(900);
  expect([peer.isOpen, w.accepting.pollDrained()]).toEqual([true, false]);
  w.clock.pass(200);
  expect(w.accepting.pollDrained()).toBe(true);
});

test("a longer wait for a silent peer can only be shortened, unless the drain is undone", () => {
  const w = streamWorld(12);
  w.network.dial({ ...TARGET, alpn: CONFIG.sessionAlpn }, quiet);
  w.clock.pass(20);
  w.accepting.drain();
  w.accepting.resume();
  w.accepting.drain(900_000);
  w.clock.pass(600_000);
  expect(w.accepting.pollDrained()).toBe(false);
  w.accepting.drain(0);
  w.accepting.drain(900_000);
  expect(w.accepting.pollDrained()).toBe(true);
});

test("a renewed certificate ends no stream, and new ones use a new connection as soon as it is open", () => {
  const w = streamWorld(8);
  w.serve(echo);
  const before = talk(w, 1, 900_000);
  w.clock.pass(20);
  w.client.renewed(new Set(["spiffe://mesh/a"]));
  const meanwhile = talk(w, 2, 1_000);
  expect(w.opensAtOnce(meanwhile.stream)).toBe(true);
  w.clock.pass(20);
  expect([before, meanwhile].map(({ stream }) => stream.multiplexed?.isRetiring)).toEqual([
    true,
    true,
  ]);
  const after = talk(w, 3, 1_000);
  w.clock.pass(20_000);
  const all = [before, meanwhile, after];
  expect(all.map(({ outcome }) => outcome.got)).toEqual([900_000, 1_000, 1_000]);
  expect(after.stream.multiplexed?.isRetiring).toBe(false);
  expect(w.sessions.map((one) => one.isOpen)).toEqual([false, true]);
});

test("a connection is retired as soon as its replacement fails, and later connections are unaffected", () => {
  const w = streamWorld(13);
  w.serve(echo);
  const before = talk(w, 1, 900_000);
  w.clock.pass(20);
  w.server.unlisten(15008);
  w.client.renewed(new Set(["spiffe://mesh/a"]));
  w.clock.pass(10);
  expect([before.stream.multiplexed?.isRetiring, before.outcome.isOver]).toEqual([true, false]);
  w.listen();
  const held = w.client.dial(TARGET, quiet);
  w.clock.pass(20_000);
  expect([before.outcome.got, held.isOpen]).toEqual([900_000, true]);
  expect(w.sessions.map((one) => one.isOpen)).toEqual([false, true]);
  w.client.dial(TARGET, quiet);
  w.clock.pass(20);
  expect(w.sessions).toHaveLength(2);
});

test("a silent session retires the others to its host, but not those that replace them", () => {
  const w = streamWorld(17);
  const other = { ...TARGET, serverName: "9080.ratings" };
  const old = [TARGET, other].map((target) => w.client.dial(target, quiet));
  w.clock.pass(20);
  const [first, second] = w.dialled;
  first?.handler.onSilence?.(first);
  expect(old.map(({ multiplexed }) => multiplexed?.isRetiring)).toEqual([true, true]);
  const fresh = w.client.dial(other, quiet);
  w.clock.pass(20);
  second?.handler.onSilence?.(second);
  expect([fresh.isOpen, fresh.multiplexed?.isRetiring]).toEqual([true, false]);
});

test("a request fails unsent if its session falls silent before the peer has its secret", () => {
  const w = streamWorld(19);
  w.server.unlisten(15008);
  w.server.listenMesh(15008, { accept: (one) => one.pause(), identityOf: () => "spiffe://mesh/b" });
  const { outcome } = talk(w, 1, 1_000);
  w.clock.pass(2_000);
  const [connection] = w.dialled;
  expect(connection?.isOpen).toBe(true);
  connection?.handler.onSilence?.(connection);
  expect(outcome.reason).toEqual({ is: "connect_failed", code: "ETIMEDOUT" });
});

test("a replacement connection that never opens is abandoned after 5 s", () => {
  const w = streamWorld(16);
  w.serve(echo);
  const before = talk(w, 1, 900_000);
  w.clock.pass(20);
  w.fabric.silent.add("10.0.0.2:15008");
  w.client.renewed(new Set(["spiffe://mesh/a"]));
  w.clock.pass(4_990);
  expect(before.stream.multiplexed?.isRetiring).toBe(false);
  w.clock.pass(20);
  expect(before.stream.multiplexed?.isRetiring).toBe(true);
});

test("a busy connection gets a second one, and no stream waits while capacity is left", () => {
  const w = streamWorld(14);
  const streams: Stream[] = [];
  const dial = (): Stream => {
    const stream = w.client.dial(TARGET, quiet);
    streams.push(stream);
    return stream;
  };
  dial();
  w.clock.pass(20);
  for (let i = 1; i < 200; i++) expect(w.opensAtOnce(dial())).toBe(true);
  expect(w.opensAtOnce(dial())).toBe(false);
  w.clock.pass(20);
  expect(w.sessions).toHaveLength(2);
  for (const one of streams) one.reset();
  w.clock.pass(59_000);
  expect(w.sessions.map((one) => one.isOpen)).toEqual([true, true]);
  w.clock.pass(2_000);
  expect(w.sessions.map((one) => one.isOpen)).toEqual([false, false]);
});

test("an idle connection is kept for a minute, then closed", () => {
  const w = streamWorld(9);
  w.serve(echo);
  talk(w, 1, 10);
  w.clock.pass(30_000);
  talk(w, 2, 10);
  w.clock.pass(30_000);
  expect(w.sessions.map((one) => one.isOpen)).toEqual([true]);
  w.clock.pass(61_000);
  expect(w.sessions.map((one) => one.isOpen)).toEqual([false]);
});

test("a stream opened just before the drain notice arrives is still served", () => {
  for (let seed = 1; seed <= 20; seed++) {
    const w = streamWorld(seed);
    let isFirst = true;
    w.serve((stream) => {
      if (!isFirst) return echo(stream);
      isFirst = false;
      w.clock.after(50, () => {
        stream.endWrite();
        w.accepting.drain();
      });
    });
    let again: ReturnType<typeof talk> | undefined;
    const onEnd = (stream: Stream): void => {
      again = talk(w, 1, 1_000);
      stream.close();
    };
    w.client.dial(TARGET, { ...quiet, onEnd });
    w.clock.pass(5_000);
    expect(again?.outcome).toMatchObject({ got: 1_000, reason: undefined });
    expect([w.accepting.pollDrained(), w.sessions[0]?.isOpen]).toEqual([true, false]);
  }
});

test("64 streams share one connection, and spread over four after the server has added a thread", () => {
  const w = streamWorld(15);
  const dialAll = (): void => {
    for (let i = 0; i < 64; i++) w.client.dial(TARGET, quiet);
    w.clock.pass(100);
  };
  dialAll();
  expect(w.sessions).toHaveLength(1);
  w.accepting.spread(0.5);
  w.clock.pass(100);
  dialAll();
  expect(w.sessions).toHaveLength(5);
});

test("new streams avoid a connection that a transfer blocks", () => {
  const w = streamWorld(17);
  w.serve(echo);
  talk(w, 1, 2_000_000);
  w.clock.pass(20);
  w.sessions[0]?.pause();
  talk(w, 2, 2_000_000);
  w.clock.pass(100);
  w.client.dial(TARGET, quiet); // starts the second connection
  w.clock.pass(100);
  const small = talk(w, 3, 100);
  w.clock.pass(100);
  expect(small.outcome.got).toBe(100);
});

test("the request to replace a silent session does not overtake a stream of the same loop iteration", () => {
  const w = streamWorld(3, false);
  w.serve(echo);
  w.client.dial(TARGET, quiet);
  w.clock.pass(100);
  w.accepting.spread(1);
  w.clock.pass(100);
  const open = w.client.dial(TARGET, quiet);
  w.clock.pass(100);
  const [silent, next] = w.dialled;
  const latest = w.client.dial(TARGET, quiet);
  silent?.handler.onSilence?.(silent);
  w.clock.pass(100);
  expect([next?.isOpen, open.isOpen, latest.isOpen]).toEqual([true, true, true]);
  expect(w.dialled).toHaveLength(2);
});
