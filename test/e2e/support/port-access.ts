// Shared fixture of the port access tests: every kind of client, and an app on host b with every
// kind of port. Each attempt sends a unique marker and the app records it, so a test knows exactly
// which attempts came through.
import type { ExecResult } from "#agent/io/program.ts";
import { runOrThrow } from "#cli/demo/lab/shell.ts";
import { ADDRESS, ADDRESS6, eventually } from "#test/support/hosts/hosts.ts";
import type { Remote } from "#test/support/hosts/remote.ts";
import { Mesh } from "./mesh.ts";
import { UID } from "./ports.ts";

/**
 * The app's ports on b, by declared protocol. `undeclared` stands for SSH, which the mesh never
 * touches.
 */
export const APP_PORTS = {
  http: 8201,
  tcp: 8202,
  detected: 8203,
  udp: 8204,
  undeclared: 8205,
} as const;
export type PortKind = keyof typeof APP_PORTS;
export const PORT_KINDS = Object.keys(APP_PORTS) as readonly PortKind[];

/** A container's network on b: a namespace behind a veth pair, routed by b. */
const BOX = { host: "10.80.0.1", address: "10.80.0.2", host6: "fd80::1", address6: "fd80::2" };

const CALLERS = {
  stranger: "a host that never joined, in plaintext",
  container: "a container on the app's host",
  neighbour: "another user of the app's host",
  guest: "a user without a workload on a joined host",
  client: "the one workload that a policy allows",
} as const;
export type Caller = keyof typeof CALLERS;
export const CALLER_KINDS = Object.keys(CALLERS) as readonly Caller[];

export interface Attempt {
  readonly caller: Caller;
  readonly port: PortKind;
  /** The destination address. */
  readonly to: string;
  readonly marker: string;
}

export class PortAccessLab {
  readonly mesh: Mesh;
  readonly #callers: Readonly<Record<Caller, Remote>>;
  readonly #app: Remote;
  readonly #box: string;
  #vip = "";
  #last = 0;

  private constructor(mesh: Mesh, callers: Readonly<Record<Caller, Remote>>, app: Remote) {
    this.mesh = mesh;
    this.#callers = callers;
    this.#app = app;
    this.#box = boxOf(mesh);
  }

  static async up(backend: "iptables" | "nft"): Promise<PortAccessLab> {
    const mesh = await Mesh.up({
      agentArgs: ["--redirect", backend],
      serverArgs: ["--advertise", ADDRESS6.c],
    });
    try {
      const app = await mesh.remote("b", UID.datagrams);
      await app.run(serve, APP_PORTS);
      await addVethPair(mesh);
      const callers = {
        stranger: await mesh.remote("c", UID.outside),
        container: await mesh.hosts.remoteIn(boxOf(mesh), UID.outside),
        neighbour: await mesh.remote("b", UID.unmanaged),
        guest: await mesh.remote("a", UID.unmanaged),
        client: await mesh.remote("a", UID.client),
      };
      const lab = new PortAccessLab(mesh, callers, app);
      await mesh.apply(GUARDED);
      lab.#vip = (await mesh.vipOf("vault.default.mesh")).vip4;
      const first = {
        caller: "client",
        port: "http",
        to: ADDRESS6.b,
        marker: "word-client-http-0.",
      } as const;
      // Retries slowly, because conntrack keeps each rejected attempt for 10 s, and a later
      // connection from the same port may miss the redirect.
      const isKnown = async () => (await lab.try(first)) || Bun.sleep(1_000).then(() => false);
      await eventually("host a knows the other address of b", isKnown, 20_000);
      await lab.takeReceived();
      return lab;
    } catch (cause) {
      await runOrThrow(["ip", "netns", "del", boxOf(mesh)]).catch(() => undefined);
      await mesh.down();
      throw cause;
    }
  }

  async down(): Promise<void> {
    await runOrThrow(["ip", "netns", "del", this.#box]);
    await this.mesh.down();
  }

  /** Every address at which this client can try to reach the app. */
  addressesFor(caller: Caller): readonly string[] {
    switch (caller) {
      case "container":
        return [BOX.host, BOX.host6, ADDRESS.b];
      case "neighbour":
        return ["127.0.0.1", "::1", ADDRESS.b, ADDRESS6.b];
      case "stranger":
        return [ADDRESS.b, ADDRESS6.b];
      case "guest":
      case "client":
        return [this.#vip, ADDRESS.b, ADDRESS6.b];
    }
  }

  attemptsOf(caller: Caller, port: PortKind): readonly Attempt[] {
    return this.addressesFor(caller)
      .filter((to) => port !== "undeclared" || to !== this.#vip)
      .map((to) => ({ caller, port, to, marker: `word-${caller}-${port}-${++this.#last}.` }));
  }

  /**
   * Sends the attempt's marker, and returns whether the app replied. With `isPromised` a reply is
   * expected, so the timeouts allow for a slow machine.
   */
  async try({ caller, port, to, marker }: Attempt, isPromised = false): Promise<boolean> {
    const number = APP_PORTS[port];
    if (port === "udp") {
      // Retransmits like a real client, because datagrams can be lost while a host's rules are
      // repaired.
      for (let left = isPromised ? 5 : 1; left > 0; left--) {
        const job = [to, number, marker, isPromised ? 1_000 : 400] as const;
        if (await this.#callers[caller].run((kit, ...to) => kit.ask(...to), ...job)) return true;
      }
      return false;
    }
    const send = port === "http" || port === "detected" ? request(marker) : marker;
    const job = { host: to, port: number, send, until: `heard ${marker}` };
    const patient = { ...job, withinMs: isPromised ? 10_000 : 1_500 };
    const { how } = await this.#callers[caller].run((kit, o) => kit.converse(o), patient);
    return how === "enough";
  }

  /** Returns and clears the markers that the app has received. */
  takeReceived(): Promise<readonly string[]> {
    return this.#app.run((kit) => kit.texts.splice(0));
  }

  /** Runs a command as root on b, such as `iptables -t nat -F`. */
  rootOfB(command: string): Promise<ExecResult> {
    return this.mesh.hosts.run("b", ["sh", "-c", command], { uid: 0 });
  }
}

const boxOf = (mesh: Mesh): string => `${mesh.hosts.namespaceOf("b")}-box`;

const request = (marker: string): string =>
  `GET /${marker} HTTP/1.1\r\nhost: vault\r\nconnection: close\r\n\r\n`;

async function addVethPair(mesh: Mesh): Promise<void> {
  const [b, box] = [mesh.hosts.namespaceOf("b"), boxOf(mesh)];
  const script = `
    ip netns add ${box}
    ip netns exec ${box} sysctl -qw net.ipv6.conf.default.accept_dad=0
    ip link add box0 netns ${b} type veth peer name eth0 netns ${box}
    ip -n ${b} addr add ${BOX.host}/24 dev box0
    ip -n ${b} addr add ${BOX.host6}/64 dev box0 nodad
    ip -n ${b} link set box0 up
    ip -n ${box} link set lo up
    ip -n ${box} addr add ${BOX.address}/24 dev eth0
    ip -n ${box} addr add ${BOX.address6}/64 dev eth0 nodad
    ip -n ${box} link set eth0 up
    ip -n ${box} route add default via ${BOX.host}
  `;
  await runOrThrow(["sh", "-e"], { input: script });
}

/** Runs on b: serves every port and records the markers. */
function serve(
  kit: import("#test/support/hosts/remote-kit.ts").Kit,
  ports: { readonly [kind: string]: number },
): Promise<unknown> {
  const listening = Object.entries(ports).map(([kind, port]) => {
    if (kind === "udp") return kit.hearDatagrams(port);
    const server = kit.createServer((socket) => {
      let text = "";
      socket.on("error", () => {});
      socket.on("data", (bytes) => {
        text += bytes.toString("latin1");
        const marker = /word-[a-z]+-[a-z]+-\d+\./.exec(text)?.[0];
        if (marker === undefined) return;
        kit.texts.push(marker);
        text = "";
        const body = `heard ${marker}`;
        if (kind === "http" || kind === "detected")
          socket.end(`HTTP/1.1 200 OK\r\ncontent-length: ${body.length}\r\n\r\n${body}`);
        else socket.end(body);
      });
    });
    return new Promise<void>((resolve) => server.listen(port, "::", () => resolve()));
  });
  return Promise.all(listening);
}

const GUARDED = `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: vault, labels: { app: vault } }
spec:
  hosts: [b]
  serviceAccount: backend
  process: { uid: ${UID.datagrams} }
  services:
    - name: vault
      ports:
        - { port: ${APP_PORTS.http}, protocol: HTTP }
        - { port: ${APP_PORTS.tcp}, protocol: TCP }
        - { port: ${APP_PORTS.detected} }
        - { port: ${APP_PORTS.udp}, protocol: UDP }
---
apiVersion: security.istio.io/v1
kind: PeerAuthentication
metadata: { name: vault }
spec:
  selector: { matchLabels: { app: vault } }
  mtls: { mode: STRICT }
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: { name: vault }
spec:
  selector: { matchLabels: { app: vault } }
  rules:
    - from: [{ source: { principals: ["cluster.local/ns/default/sa/client"] } }]
`;

/** An extra workload on b. Applying or deleting it changes that host's rules. */
export const EXTRA = `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: extra, labels: { app: extra } }
spec:
  hosts: [b]
  serviceAccount: backend
  process: { uid: ${UID.unmanaged} }
  services: [{ name: extra, ports: [{ port: ${APP_PORTS.undeclared + 100}, protocol: TCP }] }]
`;
