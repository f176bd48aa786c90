// A host on the in-memory network whose agent can be upgraded, restarted and killed. Each process
// has two data threads and the real ParkedRelays. Arrays simulate the mailbox, the service
// manager's fd store and the listeners' queue.

import {
  IGNORE,
  type Network,
  type OriginalDestination,
  type Stream,
} from "#agent/base/net/net.ts";
import { SharedSlots } from "#agent/base/slots.ts";
import {
  catchUp,
  checkpointOf,
  type LinkClaim,
  type LinkHolder,
  type MovedRelay,
  socketsOf,
} from "#agent/contracts/mesh/relay-state.ts";
import { RETAIN_MS } from "#agent/control/upgrade/checkpoint-store.ts";
import { ParkedRelays } from "#agent/control/upgrade/parked-relays.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import { OUTAGE_WAIT_MS } from "#agent/protocol/mesh/mux/pool.ts";
import { TextEnd } from "#test/support/base/text-stream.ts";
import type { MemoryFabric } from "#test/support/network/memory-network.ts";
import { MemoryStream } from "#test/support/network/memory-stream.ts";
import { KernelSocket, MovableSocket } from "#test/support/network/movable-socket.ts";
import { type FixtureOptions, Host, SERVER_ID } from "./mesh-fixture.ts";

/** Every message between threads or processes takes this long, so messages keep their order. */
const MESSAGE_MS = 1;

class AgentProcess {
  readonly threads: readonly Host[];
  readonly parked: ParkedRelays;
  readonly #host: MovingHost;
  readonly #streams: Stream[] = [];
  #isDead = false;
  /** Number of messages in flight. */
  messages = 0;

  constructor(host: MovingHost) {
    this.#host = host;
    const { fabric, address, options, bugs } = host;
    const slots = new SharedSlots(new ArrayBuffer(4096));
    this.parked = new ParkedRelays(
      { relaysMax: host.parkedMax },
      {
        timers: { after: (ms, task) => fabric.clock.after(ms, () => this.#isDead || task()) },
        slots,
        clock: fabric.clock,
        probe: (peer) =>
          this.threads[0]?.streams.probe(peer, (result) =>
            this.parked.waits.onProbed(peer, result),
          ),
        adopt: (relay) => {
          this.post(() => this.anyThread.mover?.adopt(relay));
          return true;
        },
        release: (claim, done) => this.#release(claim, done),
        isStopping: () => false,
        checkpoint: (relays) => {
          const records = relays.flatMap(
            (relay) => checkpointOf(relay, ({ fd }) => host.sockets[fd]?.counters) ?? [],
          );
          const release = host.isManaged ? this.#store(records) : undefined;
          return release && (() => release(true));
        },
        drop: (relay, reason) => {
          host.drop(relay, reason);
          this.post(() => this.threads[0]?.mover?.recordLost(relay));
        },
      },
    );
    const process = this.#deps();
    this.threads = Array.from(
      { length: host.threadCount },
      () => new Host(fabric, address, { ...options, slots, process }, bugs),
    );
    for (const { plane } of this.threads) plane.swap(host.snapshot);
  }

  /** Mirrors RelayMoves. */
  #release(claim: LinkClaim, done: (holder: LinkHolder) => void) {
    let isWanted = true;
    this.post(() => {
      const holders = this.threads.map(({ streams }) => streams.release(claim));
      const fallback = this.#host.isSettled ? "none" : "unreachable";
      this.post(() => isWanted && done(holders.find((holder) => holder !== "none") ?? fallback));
    });
    return {
      cancel: () => {
        isWanted = false;
      },
    };
  }

  /** Mirrors CheckpointStore. */
  #store(relays: readonly MovedRelay[]) {
    const { store, retained, fabric } = this.#host;
    if (this.#isDead) return undefined;
    store.add(relays);
    return (hasMoved: boolean): void => {
      if (this.#isDead) return;
      store.delete(relays);
      if (!hasMoved) return;
      retained.add(relays);
      fabric.clock.after(RETAIN_MS, () => retained.delete(relays));
    };
  }

  #deps(): NonNullable<FixtureOptions["process"]> {
    const host = this.#host;
    return {
      network: this.#network(),
      openSocket: ({ fd }) => this.own(host.sockets[fd] as KernelSocket),
      park: (relay) => this.post(() => this.parked.add(asJson(relay))),
      claim: (key, reply) =>
        this.post(() =>
          this.parked.claim(key, (relay) => {
            this.post(() => reply(relay));
            return true;
          }),
        ),
      storeRelays: host.isManaged ? (relays) => this.#store(relays) : undefined,
      onResumed: () => void host.resumed++,
      onLost: (reason) => void (this.#isDead || host.lost.push(reason)),
    };
  }

  #network(): Network {
    const { fabric, address } = this.#host;
    const network = fabric.host(address);
    return {
      scratch: network.scratch,
      dial: (target, handler) => {
        if (this.#isDead) return new MemoryStream(fabric, network, IGNORE);
        const dialled = network.dial(target, handler);
        if (target.is === "mesh" && target.dedicatedTo !== undefined) this.#host.dedicatedDials++;
        if (target.is === "mesh") this.#host.sessions.push(dialled);
        if (target.is === "mesh" || target.port === 15008) return this.track(dialled);
        const socket = this.own(this.#host.open(dialled));
        socket.handler = handler;
        return socket;
      },
    };
  }

  get anyThread(): Host {
    return this.threads[Math.floor(this.#host.fabric.random.unit() * this.threads.length)] as Host;
  }
  get isDrained(): boolean {
    return this.threads.every(
      ({ plane, mover, streams }) =>
        plane.openConnections === 0 && mover.isDrained && streams.pollDrained(),
    );
  }

  post(task: () => void): void {
    this.messages++;
    this.#host.fabric.clock.after(MESSAGE_MS, () => {
      this.messages--;
      if (!this.#isDead) task();
    });
  }
  own(kernel: KernelSocket): MovableSocket {
    return this.track(new MovableSocket(kernel, this.#host.fabric));
  }
  track<S extends Stream>(stream: S): S {
    this.#streams.push(stream);
    return stream;
  }

  /** Simulates the process's death: the kernel closes its descriptors. */
  die(): void {
    this.#isDead = true;
    for (const stream of this.#streams)
      if (!(stream instanceof MovableSocket)) stream.close();
      else if (stream.isOpen) stream.letGo();
  }
}

const asJson = (relay: MovedRelay): MovedRelay => ({
  ...relay,
  facts: JSON.parse(JSON.stringify(relay.facts)),
});

export class MovingHost {
  readonly fabric: MemoryFabric;
  readonly address: string;
  readonly options: FixtureOptions;
  readonly bugs: unknown[] = [];
  readonly sockets: KernelSocket[] = [];
  readonly store = new Set<readonly MovedRelay[]>();
  /** Released batches that are still in the store. */
  readonly retained = new Set<readonly MovedRelay[]>();
  /** The connections of all dialled sessions. */
  readonly sessions: MemoryStream[] = [];
  readonly lost: string[] = [];
  /** Every process that this host has ever started. */
  readonly processes: AgentProcess[] = [];
  snapshot: Snapshot;
  isManaged = true;
  threadCount = 2;
  parkedMax = 1_000;
  resumed = 0;
  /** Sessions that were dialled for an isolated bulk transfer. */
  dedicatedDials = 0;
  #current: AgentProcess | undefined;
  /** Processes that were replaced by an upgrade. */
  #old: AgentProcess[] = [];
  readonly #queue: Stream[] = [];

  constructor(fabric: MemoryFabric, snapshot: Snapshot, options: FixtureOptions) {
    this.fabric = fabric;
    this.address = snapshot.host.name;
    this.snapshot = snapshot;
    this.options = options;
  }

  get threads(): readonly Host[] {
    return this.processes.flatMap(({ threads }) => threads);
  }
  /** Whether an agent is serving, and no old process still has a connection. */
  get isSettled(): boolean {
    return (
      this.#current !== undefined &&
      this.#old.every((one) => one.isDrained && one.parked.size + one.messages === 0)
    );
  }
  get isServing(): boolean {
    return this.#current !== undefined;
  }

  start(relays: readonly MovedRelay[] = []): AgentProcess {
    const process = new AgentProcess(this);
    this.processes.push(process);
    this.#current = process;
    for (const relay of relays) process.parked.add(relay);
    process.parked.checkpoint();
    process.parked.serve();
    this.fabric.host(this.address).listenMesh(15008, {
      alpns: process.anyThread.alpns,
      identityOf: () => SERVER_ID,
      accept: (stream) => this.#accept(stream),
    });
    this.fabric.host(this.address).listen(15008, (stream) => this.#accept(stream));
    for (const stream of this.#queue.splice(0)) if (stream.isOpen) this.#accept(stream);
    return process;
  }

  #accept(stream: Stream): void {
    const process = this.#current;
    if (process === undefined) {
      stream.pause();
      this.#queue.push(stream);
      return;
    }
    stream.resume();
    if (stream.mesh === undefined) stream.close();
    else process.anyThread.acceptMesh(process.track(stream));
  }

  swap(snapshot: Snapshot): void {
    this.snapshot = snapshot;
    for (const { plane } of this.#current?.threads ?? []) plane.swap(snapshot);
  }

  /**
   * Connects a program of this host to `to`. With `from`, the client is at that address and has no
   * agent.
   */
  connect(to: OriginalDestination, from?: string): TextEnd {
    const process = this.#serving;
    const end = new TextEnd();
    const [agentEnd, clientEnd] = this.fabric
      .host(this.address)
      .accept(end, { address: from ?? "127.0.0.1" });
    const socket = process.own(this.open(agentEnd));
    if (from === undefined) process.anyThread.plane.accept.outbound(socket, to, 0);
    else process.anyThread.plane.accept.inbound(socket, to);
    return end.attach(clientEnd);
  }

  open(stream: Stream): KernelSocket {
    const socket = new KernelSocket(this.sockets.length, stream);
    this.sockets.push(socket);
    return socket;
  }

  drop(relay: MovedRelay, reason: string): void {
    for (const { fd } of socketsOf(relay)) this.sockets[fd]?.stream.reset();
    this.lost.push(reason);
  }

  get #serving(): AgentProcess {
    if (this.#current === undefined) throw new Error(`no agent runs on ${this.address}`);
    return this.#current;
  }

  upgrade(): void {
    const old = this.#serving;
    const next = this.start();
    this.#old.push(old);
    old.parked.passOn((relays) => {
      if (this.fabric.random.unit() < 0.2) return "full";
      for (const relay of relays) next.post(() => next.parked.add(relay));
      return "sent";
    });
    old.post(() => {
      for (const { plane, streams, mover } of old.threads) {
        plane.drain.handOver(900_000);
        streams.drain(OUTAGE_WAIT_MS);
        mover?.moveOut();
      }
    });
  }

  restart(downMs: number): void {
    const old = this.#serving;
    this.#current = undefined;
    old.parked.hold();
    old.post(() => {
      for (const { streams, mover } of old.threads) {
        streams.drain();
        mover.moveOut(5_000);
      }
    });
    // As with `drained`, this runs after the last message that parks a relay.
    const poll = (): void => {
      if (old.isDrained) old.post(end);
      else this.fabric.clock.after(10, poll);
    };
    const end = (): void => {
      const stored: MovedRelay[] = [];
      old.parked.passOn((relays) => (stored.push(...relays) > 0 ? "sent" : "failed"));
      this.fabric.clock.after(10, () => this.#replace(old, stored, downMs));
    };
    this.fabric.clock.after(10, poll);
  }

  kill(downMs: number): void {
    this.#replace(this.#serving, [], downMs);
  }

  #replace(old: AgentProcess, stored: readonly MovedRelay[], downMs: number): void {
    for (const process of [old, ...this.#old.splice(0)]) process.die();
    this.#current = undefined;
    const kept = [...stored, ...[...this.retained, ...this.store].flat()];
    this.store.clear();
    this.retained.clear();
    const held = new Set(kept.flatMap(socketsOf).map(({ fd }) => fd));
    // A closed socket that still has an owner sends its last bytes, because an agent waits for
    // those (Loop.leftovers).
    for (const { fd, stream, owner, resetsOnClose } of this.sockets)
      if (!held.has(fd) && !owner) stream[resetsOnClose ? "reset" : "close"]();
    this.fabric.clock.after(downMs, () => this.start(this.#recover(kept)));
  }

  /** Mirrors FdPassing.recover(). */
  #recover(kept: readonly MovedRelay[]): MovedRelay[] {
    const seen = new Set<number | undefined>();
    return kept.flatMap((relay) => {
      const [first] = socketsOf(relay);
      if (seen.has(first?.fd)) return [];
      seen.add(first?.fd);
      if (first?.counters === undefined) return [relay];
      const now = catchUp(asJson(relay), ({ fd }) => this.sockets[fd]?.counters);
      if (typeof now !== "string") return [now];
      if (now === "bytes_lost") this.lost.push(now);
      const streams = socketsOf(relay).map(({ fd }) => (this.sockets[fd] as KernelSocket).stream);
      for (const stream of streams.filter(({ isOpen }) => isOpen)) stream.reset();
      return [];
    });
  }
}
