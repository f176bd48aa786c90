// Tests gossip against a hostile member. It has the keys, so it can forge messages from any member
// and read the messages sent to it.
import { expect, test } from "bun:test";
import type { Claim } from "#agent/membership/claim.ts";
import { decodePacket, encodePacket, type Message } from "#agent/membership/codec.ts";
import { fullTierTest } from "#test/support/base/full-tier.ts";
import { type SimulatedNode, SimulatedPool } from "#test/support/network/gossip-pool.ts";

type Nodes = [SimulatedNode, SimulatedNode, SimulatedNode, ...SimulatedNode[]];

function forge(pool: SimulatedPool, to: SimulatedNode, message: Message, claims: Claim[] = []) {
  to.swim?.receive(pool.keyring().seal(encodePacket({ message, claims })) ?? new Uint8Array());
}

test("a helper of an indirect probe cannot forge the target's ack", () => {
  const pool = new SimulatedPool({ members: 6, seed: 1, loss: 0, delayMaxMs: 2 });
  pool.clock.pass(5_000);
  const [prober, subject, hostile] = pool.nodes as Nodes;
  const keyring = pool.keyring();
  let forged = 0;
  const { swim } = hostile;
  if (swim === undefined) throw new Error("it has not started");
  const receive = swim.receive.bind(swim);
  swim.receive = (datagram) => {
    const packet = decodePacket(keyring.open(datagram) ?? new Uint8Array());
    if (packet?.message.is !== "ping_req") return receive(datagram);
    const { nonce, from, to } = packet.message;
    const node = pool.nodes.find(({ name }) => name === from);
    const wallSeconds = Math.floor(pool.clock.wallMs() / 1_000);
    if (node !== undefined)
      forge(pool, node, { is: "ack", nonce, from: to, isLeaving: true, wallSeconds });
    forged++;
  };
  for (let round = 0; round < 20; round++) {
    // Drops direct probes for a while, which triggers indirect probes.
    pool.cuts.add(`${prober.name}>${subject.name}`);
    for (let step = 0; step < 20; step++) {
      pool.clock.pass(50);
      for (const node of pool.nodes)
        expect(node.views.filter(({ isLeaving }) => isLeaving)).toEqual([]);
    }
    pool.cuts.clear();
    pool.clock.pass(2_000);
  }
  expect(forged).toBeGreaterThan(0);
});

fullTierTest()(
  "a quarter of the pool with false clocks cannot make a member doubt its own, even by attracting more probes",
  () => {
    const config = { members: 80, seed: 2, loss: 0, delayMaxMs: 2, isUnsealed: true };
    const pool = new SimulatedPool(config);
    const liars = pool.nodes.slice(0, 18);
    for (const liar of liars) liar.machine.clockAheadMs = 3_600_000;
    pool.clock.pass(10_000);
    const subject = pool.nodes[40] as SimulatedNode;
    for (let round = 1; round < 24; round++) {
      const claims = liars.map(
        ({ name }): Claim => ({ name, status: "suspect", incarnation: 1_000 * round, by: "vm-1" }),
      );
      forge(pool, subject, { is: "gossip", from: "vm-1" }, claims);
      pool.clock.pass(250);
      expect(subject.knownAheadMs).toBeUndefined();
    }
  },
);

test("a firewalled host is not marked down because one member claims that it is dead", () => {
  const pool = new SimulatedPool({ members: 6, seed: 3, loss: 0, delayMaxMs: 2 });
  const [caller, firewalled, hostile] = pool.nodes as Nodes;
  pool.cuts.add(`${caller.name}>${firewalled.name}`);
  pool.cuts.add(`${firewalled.name}>${caller.name}`);
  pool.clock.pass(10_000);
  expect([...caller.markedDown.keys()]).toEqual([]);
  for (const incarnation of [5, 2 ** 32 - 1]) {
    const claim: Claim = { name: firewalled.name, status: "dead", incarnation, by: hostile.name };
    for (const node of pool.nodes) forge(pool, node, { is: "gossip", from: hostile.name }, [claim]);
    for (let step = 0; step < 100; step++) {
      pool.clock.pass(50);
      expect([...caller.markedDown.keys()]).toEqual([]);
    }
  }
});

test("a dead host stays marked down while all other agents are restarted", () => {
  for (const members of [3, 6]) {
    const pool = new SimulatedPool({ members, seed: 4, loss: 0, delayMaxMs: 2 });
    pool.clock.pass(10_000);
    const [dead, ...others] = pool.nodes as Nodes;
    dead.crash();
    pool.clock.pass(10_000);
    for (const node of others) {
      node.crash();
      node.start();
      pool.clock.pass(10_000);
    }
    expect(others.map(({ markedDown: lowered }) => [...lowered.keys()])).toEqual(
      others.map(() => [dead.name]),
    );
  }
});
