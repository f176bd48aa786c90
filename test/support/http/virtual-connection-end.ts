// One end of our HTTP/2 connection without a network. Its virtual connections only record the bytes
// delivered to them.
import { readLatin1 } from "#agent/base/bytes.ts";
import type { Stream, StreamHandler } from "#agent/base/net/net.ts";
import { FLAG, FRAME, PREFACE } from "#agent/protocol/http2/frames/frame.ts";
import { ServerConnection } from "#agent/protocol/http2/server-connection.ts";
import { sharedByThread } from "#agent/protocol/http2/thread-state.ts";
import { TestWindowBudget } from "#test/support/base/window-budget.ts";
import { frameOf } from "./http2-end.ts";

export const HEADERS_MAX = 20;

export const IGNORE = { onOpen() {}, onData() {}, onWritable() {}, onEnd() {}, onClose() {} };

/** An HTTP/2 connection whose virtual connections only record the bytes delivered to them. */
export abstract class VirtualConnectionEnd {
  /** The delivered bytes as text, and the counted rejection reasons. */
  delivered: string[] = [];
  isOver = false;
  readonly #tasks: (() => void)[] = [];
  protected readonly stream: Stream = {
    handler: IGNORE,
    mesh: undefined,
    isOpen: true,
    peerAddress: "",
    peerPort: 0,
    write: (_bytes, start, end) => end - start,
    pause() {},
    resume() {},
    endWrite() {},
    close() {},
    reset() {},
  };
  protected readonly deps = sharedByThread(HEADERS_MAX, {
    budget: new TestWindowBudget(),
    soon: (task) => void this.#tasks.push(task),
    now: () => 0,
    arrivals: { messages: 0 },
    timers: { after: () => ({ cancel() {} }) },
    stage: { bytes: new Uint8Array(1 << 17), start: 4_096, end: 4_096 + 65_536 },
    webSocketKeys: { make: () => "", acceptOf: () => "" },
    bug: (error) => {
      throw error;
    },
    count: (reason) => void this.delivered.push(reason),
  });

  /**
   * The handler of each virtual connection. It records the first delivery and then resets the
   * connection.
   */
  protected readonly recorder: StreamHandler = {
    ...IGNORE,
    onData: (connection: Stream, bytes: Uint8Array, start: number, end: number): void => {
      this.delivered.push(readLatin1(bytes, start, end));
      this.deps.stage.bytes.fill(0xdb); // Simulates a handler that edits the delivered head in place.
      connection.reset();
    },
  };

  protected readonly over = (): void => {
    this.isOver = true;
  };

  protected receive(bytes: Uint8Array): void {
    this.stream.handler.onData(this.stream, bytes, 0, bytes.length);
    this.#runTasks();
  }

  #runTasks(): void {
    for (const task of this.#tasks.splice(0)) task();
  }

  protected receiveHeaders(id: number, block: Uint8Array, isLast: boolean): void {
    const flags = FLAG.endHeaders | (isLast ? FLAG.endStream : 0);
    this.receive(frameOf(FRAME.headers, flags, id, block));
  }
}

/** The accepting end, past the client's preface and settings. */
export abstract class ServerEnd extends VirtualConnectionEnd {
  constructor() {
    super();
    const onVirtualConnection = (connection: Stream): boolean => {
      connection.handler = this.recorder;
      return true;
    };
    const events = { onVirtualConnection, onActive() {}, onOver: this.over };
    new ServerConnection(this.deps, events, this.stream);
    this.receive(PREFACE);
    this.receive(frameOf(FRAME.settings, 0, 0));
  }
}
