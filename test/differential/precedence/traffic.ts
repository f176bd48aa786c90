// Apps that report how a call reached them, and the comparison of two proxies' calls.
import { type AddressInfo, createServer, type Server, type Socket } from "node:net";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import { TextEnd } from "#test/support/base/text-stream.ts";
import { MeshFixture } from "#test/support/mesh/mesh-fixture.ts";
import { helloFor } from "#test/support/network/client-hello-bytes.ts";
import { ADDRESS, ENDPOINTS, HOST, PORTS, type Port } from "./sets.ts";

export const onLoopback = (text: string): string => text.replaceAll("192.0.2.", "127.0.1.");

/** Listens on every endpoint's address. Returns the apps' port for each service port. */
export async function startApps(stack: DisposableStack): Promise<ReadonlyMap<number, number>> {
  const targetPorts = new Map<number, number>();
  for (const { number } of PORTS)
    for (const address of ENDPOINTS) {
      const server: Server = createServer((socket) => serve(socket, `${address}:${number}`));
      stack.defer(() => void server.close());
      await new Promise<void>((resolve, reject) =>
        server
          .on("error", reject)
          .listen(targetPorts.get(number) ?? 0, onLoopback(address), resolve),
      );
      targetPorts.set(number, (server.address() as AddressInfo).port);
    }
  return targetPorts;
}

/** Responds in HTTP once the text has the host's name, which a ClientHello has too. */
function responseTo(text: string, endpoint: string): string | undefined {
  if (!text.includes(".example")) return undefined;
  const policy = text.startsWith("PROXY") ? "V1" : text.includes("QUIT\n") ? "V2" : "no policy";
  const route = /x-route: (\S+)/.exec(text)?.[1] ?? "no route";
  return `HTTP/1.1 200 OK\r\nx-app: ${endpoint}, ${route}, ${policy}\r\ncontent-length: 0\r\nconnection: close\r\n\r\n`;
}

function serve(socket: Socket, endpoint: string): void {
  let text = "";
  socket.on("error", () => socket.destroy());
  socket.on("data", (bytes: Buffer) => {
    text += bytes.toString("latin1");
    const response = responseTo(text, endpoint);
    if (response !== undefined && !socket.writableEnded) socket.end(response);
  });
}

const requestFor = (host: string, { protocol }: Port): string | Uint8Array =>
  protocol === "TLS" ? Uint8Array.from(helloFor(host)) : `GET / HTTP/1.1\r\nhost: ${host}\r\n\r\n`;

/**
 * The app's report, a status, or `rejected`. Under REGISTRY_ONLY, a proxy responds with 502 instead
 * of closing only if it knows other services on the port.
 */
const resultOf = (response: string): string =>
  /x-app: (.*)\r/.exec(response)?.[1] ?? (response.slice(9, 12).replace("502", "") || "rejected");

/** Closes the socket. */
export function call(socket: Socket, host: string, port: Port): Promise<string> {
  return new Promise<string>((resolve) => {
    socket.on("data", (bytes: Buffer) => resolve(resultOf(bytes.toString("latin1"))));
    for (const event of ["error", "close"]) socket.on(event, () => resolve(resultOf("")));
    socket.write(requestFor(host, port));
  }).finally(() => socket.resetAndDestroy());
}

/**
 * Runs the agent's data path and the same apps on sockets in memory, because its event loop would
 * delay Istio's configuration. Returns a function that makes one call.
 */
export function startAgent(targetPorts: ReadonlyMap<number, number>) {
  const mesh = new MeshFixture({ network: { latencyMs: 0 } });
  for (const [number, targetPort] of targetPorts)
    for (const address of ENDPOINTS)
      mesh.fabric.host(address).listen(targetPort, (stream) => {
        const end = new TextEnd().attach(stream);
        end.onText = () => {
          const response = responseTo(end.text, `${address}:${number}`);
          if (response !== undefined) end.send(response);
        };
      });
  let current: Snapshot | undefined;
  return (snapshot: Snapshot, client: string, port: Port): string => {
    if (current !== snapshot) mesh.swapClient(snapshot);
    current = snapshot;
    const workload = snapshot.workloads.findIndex(({ name }) => name === client);
    const end = new TextEnd();
    end.attach(mesh.client.dialOut({ address: ADDRESS, port: port.number }, end, workload));
    end.send(requestFor(HOST, port));
    for (let i = 0; i < 1_000 && end.text === "" && end.closed === undefined; i++)
      mesh.clock.pass(5);
    const result = end.text === "" && end.closed === undefined ? "nothing" : resultOf(end.text);
    end.stream?.reset();
    if (mesh.bugs.length > 0) throw mesh.bugs[0];
    return result;
  };
}

const CALLS_MIN = 3;
/** For each endpoint that was seen. The chance to miss a further one is then below 1e-7. */
const CALLS_PER_ENDPOINT = 24;

/** The distinct results of one repeated call. Load balancers choose endpoints at random. */
export class Results {
  readonly seen = new Set<string>();
  readonly #call: () => Promise<string>;
  #calls = 0;

  constructor(repeated: () => Promise<string>) {
    this.#call = repeated;
  }

  /** Repeats both calls until they have had the same results, or one has no further results. */
  async equals(other: Results): Promise<boolean> {
    for (const side of [this, other]) while (side.#calls < CALLS_MIN && (await side.#repeat()));
    for (;;) {
      const behind = other.seen.isSubsetOf(this.seen) ? other : this;
      if (behind === other && this.seen.size === other.seen.size) return true;
      if (!(await behind.#repeat())) return false;
    }
  }

  async #repeat(): Promise<boolean> {
    const endpoints = [...this.seen].filter((result) => result.includes(":")).length;
    if (this.#calls > endpoints * CALLS_PER_ENDPOINT) return false;
    this.#calls++;
    this.seen.add(await this.#call());
    return true;
  }
}
