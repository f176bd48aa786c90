// Two in-memory agents that multiplex streams over shared connections, in virtual time.

import { SeededRandom } from "#agent/base/clock.ts";
import type {
  CloseReason,
  MeshTarget,
  Network,
  Stream,
  StreamHandler,
} from "#agent/base/net/net.ts";
import { MuxPool } from "#agent/protocol/mesh/mux/pool.ts";
import { TextEnd } from "#test/support/base/text-stream.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { TestWindowBudget } from "#test/support/base/window-budget.ts";
import { MemoryFabric } from "./memory-network.ts";
import type { MemoryStream } from "./memory-stream.ts";
import { muxDeps } from "./mux-deps.ts";

export const CONFIG = {
  alpns: { http: "inner", http2: "inner2", tcp: "tcp", connectCheck: "check" },
  sessionAlpn: "carrier",
  meshPort: 15_008,
};
export const TARGET: MeshTarget = {
  is: "mesh",
  address: "10.0.0.2",
  port: 15008,
  as: "spiffe://mesh/a",
  serverName: "9080.reviews",
  alpn: "inner",
  peers: ["spiffe://mesh/b"],
};
export const quiet: StreamHandler = {
  onOpen() {},
  onData() {},
  onWritable() {},
  onEnd() {},
  onClose() {},
};

export function streamWorld(seed: number, splits = true, acceptedMax = 8_192) {
  const clock = new VirtualClock();
  const random = new SeededRandom(seed);
  const fabric = new MemoryFabric({ splits }, { clock, random });
  const events: string[] = [];
  const clientBudget = new TestWindowBudget();
  const serverBudget = new TestWindowBudget();
  const streamsOf = (budget: TestWindowBudget, network: Network): MuxPool =>
    new MuxPool(
      { ...CONFIG, acceptedMax },
      {
        ...muxDeps(network, clock),
        refuse: (stream) => {
          events.push(`refused ${stream.peerAddress}`);
          stream.reset();
        },
        budget,
        boundSource: ({ source }) => source,
        onStream: (stream) => onStream(stream),
        onRetiring: () => events.push("retiring"),
        onTruncated: () => events.push("truncated"),
      },
    );
  const server = fabric.host("10.0.0.2");
  const network = fabric.host("10.0.0.1");
  /** The dialling ends of the sessions. */
  const dialled: MemoryStream[] = [];
  const client = streamsOf(clientBudget, {
    scratch: network.scratch,
    dial: (target, handler) => {
      const connection = network.dial(target, handler);
      dialled.push(connection);
      return connection;
    },
  });
  const accepting = streamsOf(serverBudget, server);
  const sessions: Stream[] = [];
  const others: Stream[] = [];
  let onStream: (stream: Stream) => void = () => {};
  const listen = (): void =>
    server.listenMesh(15008, {
      accept: (stream) => {
        sessions.push(stream);
        if (!accepting.accept(stream)) others.push(stream);
      },
      identityOf: () => "spiffe://mesh/b",
    });
  listen();
  return {
    fabric,
    budget: serverBudget,
    clientBudget,
    listen,
    clock,
    random,
    network,
    client,
    accepting,
    sessions,
    dialled,
    others,
    events,
    server,
    serve: (on: (stream: Stream) => void) => {
      onStream = on;
    },
    opensAtOnce: (stream: Stream): boolean => {
      clock.pass(0);
      return stream.isOpen;
    },
  };
}

/** Echoes with backpressure, and closes when the peer ends. */
export function echo(stream: Stream): void {
  let left = new Uint8Array(0);
  let hasEnded = false;
  const flush = (): void => {
    left = left.slice(stream.write(left, 0, left.length));
    if (left.length > 0) return;
    stream.resume();
    if (hasEnded) stream.close();
  };
  stream.handler = {
    ...quiet,
    onData(_s, bytes, start, end) {
      const taken = stream.write(bytes, start, end);
      if (taken === end - start) return;
      left = bytes.slice(start + taken, end);
      stream.pause();
    },
    onWritable: flush,
    onEnd() {
      hasEnded = true;
      flush();
    },
  };
}

/**
 * Sends `bytes` bytes to an echo server. The outcome counts the bytes that came back, and those of
 * another stream.
 */
export function talk(w: ReturnType<typeof streamWorld>, tag: number, bytes: number) {
  const outcome = {
    got: 0,
    foreign: 0,
    isOver: false,
    reason: undefined as CloseReason | undefined,
  };
  let sent = 0;
  const send = (stream: Stream): void => {
    while (sent < bytes) {
      const length = Math.min(bytes - sent, 1 + Math.floor(w.random.unit() * 40_000));
      const taken = stream.write(new Uint8Array(length).fill(tag), 0, length);
      sent += taken;
      if (taken < length) return;
    }
    stream.endWrite();
  };
  const stream = w.client.dial(TARGET, {
    onOpen: send,
    onWritable: send,
    onData(s, delivered, start, end) {
      for (let i = start; i < end; i++) if (delivered[i] !== tag) outcome.foreign++;
      outcome.got += end - start;
      delivered.fill(0, start, end + 8_192); // Simulates a handler that edits the delivered bytes in place.
      if (w.random.unit() < 0.1) {
        s.pause();
        w.clock.after(3, () => s.resume());
      }
    },
    onEnd(s) {
      outcome.isOver = true;
      s.close();
    },
    onClose: (_s, reason) => {
      outcome.reason = reason;
      outcome.isOver = true;
    },
  });
  return { outcome, stream };
}

/** Opens a TCP stream, and returns both its ends. */
export function connectTcp(w: ReturnType<typeof streamWorld>, source?: string) {
  const [client, server] = [new TextEnd(), new TextEnd()];
  w.serve((stream) => server.attach(stream));
  const stream = w.client.dial({ ...TARGET, alpn: CONFIG.alpns.tcp, source }, client);
  w.clock.until(() => stream.isOpen);
  return { client, server };
}
