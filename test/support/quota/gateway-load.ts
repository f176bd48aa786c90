// Sends requests to a gateway at given times, whether or not earlier ones have a response.
import { connect, type Socket } from "node:net";

export const GATEWAY_PORT = 8_800;
/** Requests that are due together share a write, so that the generator keeps up on a small machine. */
const PIPELINED_MAX = 8;
const CONNECTIONS = 16;

interface Connection {
  readonly socket: Socket;
  readonly waiting: ((status: number) => void)[];
}

export class GatewayClient {
  readonly #address: string;
  readonly #connections: (Connection | undefined)[] = [];
  readonly #unsent: Connection["waiting"] = [];
  #next = 0;

  constructor(address: string) {
    this.#address = address;
  }

  /** The status is 0 if the connection closes first. */
  send(onStatus: (status: number) => void): void {
    if (this.#unsent.push(onStatus) === 1) queueMicrotask(() => this.#flush());
  }

  #flush(): void {
    while (this.#unsent.length > 0) {
      const batch = this.#unsent.splice(0, PIPELINED_MAX);
      const index = this.#next++ % CONNECTIONS;
      const connection = this.#connections[index] ?? this.#open(index);
      connection.waiting.push(...batch);
      connection.socket.write("GET / HTTP/1.1\r\nhost: api.test\r\n\r\n".repeat(batch.length));
    }
  }

  #open(index: number): Connection {
    const socket = connect({ host: this.#address, port: GATEWAY_PORT, noDelay: true });
    const connection: Connection = { socket, waiting: [] };
    let rest = "";
    socket.on("data", (bytes) => {
      const text = rest + bytes.toString("latin1");
      for (const [, status] of text.matchAll(/HTTP\/1\.1 (\d{3})/g))
        connection.waiting.shift()?.(Number(status));
      rest = text.slice(1 - "HTTP/1.1 200".length);
    });
    socket.on("error", () => socket.destroy());
    socket.on("close", () => {
      this.#connections[index] = undefined;
      for (const onStatus of connection.waiting) onStatus(0);
    });
    this.#connections[index] = connection;
    return connection;
  }
}
