// Tests one real gossip member among scripted ones, on paths that a fixed member list never takes:
// moves, removals and changes of the pool's size.
import { expect, test } from "bun:test";
import { assert } from "#agent/base/assert.ts";
import { SeededRandom, type Timer } from "#agent/base/clock.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { type Claim, STATUSES } from "#agent/membership/claim.ts";
import { decodePacket, encodePacket, type GossipPacket } from "#agent/membership/codec.ts";
import { Keyring } from "#agent/membership/keyring.ts";
import { type MemberAddress, Roster } from "#agent/membership/roster.ts";
import { Swim } from "#agent/membership/swim.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";

const SELF = "self";
const listOf = (others: number, address = "10.0.0.1"): MemberAddress[] =>
  Array.from({ length: others }, (_, i) => ({ name: `vm-${i}`, address, port: 1 }));

class LoneMember {
  readonly clock = new VirtualClock();
  readonly random: SeededRandom;
  readonly swim: Swim;
  /** These members reply to neither direct nor indirect probes. */
  readonly dead = new Set<string>();
  /** These members reply only to indirect probes. */
  readonly firewalled = new Set<string>();
  /** As helpers of an indirect probe, these report every member as unreachable. */
  readonly liars = new Set<string>();
  /** The members that the member under test has reported as down. */
  readonly markedDown = new Set<string>();
  readonly timers = new Set<object>();
  readonly pinged: string[] = [];

  constructor(seed: number, others: number) {
    const { clock } = this;
    const random = new SeededRandom(seed);
    const randomBytes = (length: number) => Uint8Array.from({ length }, () => random.int32());
    const same = (bytes: Uint8Array): Uint8Array => bytes;
    this.random = random;
    this.swim = new Swim(
      { name: SELF },
      {
        clock,
        random,
        randomBytes,
        log: { ...SILENT_LOG, error: (_, fields) => assert(false, String(fields?.["bug"])) },
        timers: { after: (ms, task) => this.#after(ms, task) },
        keyring: Object.assign(new Keyring([], randomBytes), { seal: same, open: same }),
        heartbeats: {
          portFor: () => 1,
          update: ({ awaited }) => {
            for (const { name } of awaited) clock.after(5, () => this.swim.heartbeatReceived(name));
          },
          isNeighbour: () => true,
        },
        net: {
          send: ({ name }, bytes) => {
            const reply = this.#reply(name, bytes);
            if (reply !== undefined) clock.after(1, () => this.swim.receive(reply));
          },
          request: ({ name }, bytes, onReply) =>
            clock.after(1, () => onReply(this.#reply(name, bytes))),
        },
        isCalled: (name) => !name.endsWith("7"),
        onChange: ({ name, isDown }) => this.markedDown[isDown ? "add" : "delete"](name),
        onOwnClock() {},
      },
    );
    this.list(listOf(others));
    this.swim.start();
  }

  list(others: readonly MemberAddress[]): void {
    const roster = Roster.of([...others, { name: SELF, address: "10.0.0.9", port: 1 }]);
    for (const name of this.swim.setMembers(roster)) this.markedDown.delete(name);
  }

  receiveClaim(claim: Claim): void {
    this.swim.receive(encodePacket({ message: { is: "gossip", from: claim.by }, claims: [claim] }));
  }

  /** The members that `meshctl host members` would show as down. */
  get down(): Set<string> {
    return new Set(this.swim.members.flatMap(({ name, isDown }) => (isDown ? name : [])));
  }

  #after(ms: number, task: () => void): Timer {
    const timer = this.clock.after(ms, () => this.timers.delete(timer) && task());
    this.timers.add(timer);
    return { cancel: () => void this.timers.delete(timer) };
  }

  #reply(from: string, bytes: Uint8Array): Uint8Array | undefined {
    const { message } = decodePacket(bytes) as GossipPacket;
    if (message.is === "ping") this.pinged.push(from);
    if (this.dead.has(from) || this.firewalled.has(from)) return undefined;
    const encode = (reply: GossipPacket["message"]) => encodePacket({ message: reply, claims: [] });
    if (message.is === "exchange") return encode({ is: "exchange", from });
    if (message.is === "ping")
      return encode({
        is: "ack",
        nonce: message.nonce,
        from,
        isLeaving: false,
        wallSeconds: Math.floor(this.clock.wallMs() / 1_000),
      });
    if (message.is !== "ping_req") return undefined;
    const isMissed = this.dead.has(message.to) || this.liars.has(from);
    return encode({ ...message, is: isMissed ? "no_response" : "relayed", from });
  }
}

test.each([6, 100, 300])(
  "with %d members, an address change resets a member's state, and the change is reported",
  (others) => {
    const member = new LoneMember(1, others);
    member.clock.pass(20_000);
    const [back, gone] = [...new Set(member.pinged)] as [string, string];
    const by = member.pinged.find((name) => name !== back && name !== gone) as string;
    member.dead.add(back).add(gone);
    for (const name of member.dead)
      member.receiveClaim({ name, status: "dead", incarnation: 0, by });
    member.clock.pass(3_000);
    expect(member.markedDown).toEqual(member.dead);
    member.dead.delete(back);
    const moved = listOf(others, "10.0.0.2").filter(({ name }) => name === back || name === gone);
    member.list([...listOf(others), ...moved]);
    expect(member.markedDown).toEqual(member.down);
    member.clock.pass(3_000);
    expect([member.markedDown, member.down]).toEqual([member.dead, member.dead]);
  },
);

test("a new member does not mark a firewalled host down on one false report", () => {
  const fooled: number[] = [];
  for (let seed = 1; seed <= 60; seed++) {
    const member = new LoneMember(seed, 250);
    const by = member.pinged[0] as string;
    const name = by === "vm-0" ? "vm-1" : "vm-0";
    member.liars.add(by);
    member.firewalled.add(name);
    member.receiveClaim({ name, status: "dead", incarnation: 0, by });
    member.clock.pass(600);
    if (member.markedDown.size > 0) fooled.push(seed);
  }
  expect(fooled).toEqual([]);
});

test("a sparse table with one live contact does not mark a host down on its report alone", () => {
  const member = new LoneMember(1, 300);
  member.clock.pass(20_000);
  const by = member.pinged.at(-1) as string; // a distant contact
  const name = listOf(300).find(
    (one) => !member.pinged.includes(one.name) && !one.name.endsWith("7"),
  )?.name as string;
  member.liars.add(by);
  member.firewalled.add(name);
  for (const other of listOf(300))
    if (other.name !== by)
      member.receiveClaim({ name: other.name, status: "dead", incarnation: 0, by });
  member.clock.pass(5_000);
  expect(member.markedDown).not.toContain(name);
});

test("a pool that grows and shrinks past 32 and 256 members during rumours leaks no timers", () => {
  const member = new LoneMember(Number(process.env["SEED"] ?? 1), 3);
  const { swim, clock, random } = member;
  const below = (count: number): number => Math.floor(random.unit() * count);
  const sizes = [0, 1, 2, 32, 33, 256, 257, 400];
  const anyName = (): string => `vm-${below(1 + swim.size)}`;
  const accuse = (): void => {
    const status = STATUSES[below(STATUSES.length)] as Claim["status"];
    member.receiveClaim({ name: anyName(), status, incarnation: below(4), by: anyName() });
  };
  const steps = [
    () => member.list(listOf(sizes[below(sizes.length)] as number, `10.0.0.${1 + below(2)}`)),
    ...[accuse, accuse, accuse],
    () => member.dead.add(anyName()),
    () => swim.callsChanged(),
    () => swim.heartbeatsMoved(),
    () => swim.clockSet(),
    () => swim.heartbeatMissed(anyName()),
    () => clock.stall(below(1_000)),
  ];
  for (let i = 0; i < 600; i++) {
    steps[below(steps.length)]?.();
    clock.pass(below(100));
    expect(member.markedDown).toEqual(member.down);
  }
  // Uses new names, because scripted members never refute, so suspicions of them would last.
  member.list(listOf(5).map((one) => ({ ...one, name: `new-${one.name}` })));
  clock.pass(700_000);
  expect(member.markedDown.size).toBe(0);
  expect(member.timers.size).toBe(2); // the next probe and the next exchange
});
