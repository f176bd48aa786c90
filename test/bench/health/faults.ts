// Outages whose cause is not a resource. A seed picks the kind and its target.
import type { Random } from "#agent/base/clock.ts";
import { runOrThrow } from "#cli/demo/lab/shell.ts";
import type { Mesh } from "./mesh.ts";
import { choose } from "./mutation.ts";
import { APPS, type App, GATEWAY_HOSTS, HOSTS, type HostName, SECRETS } from "./topology.ts";

export interface Fault {
  readonly description: string;
  /** The first problem's place must contain one of these names. */
  readonly places: readonly string[];
  /** It counts as an outage although all calls of the clients succeed. */
  readonly failsNoCall?: boolean;
  /** Default: the time of the injection. */
  readonly startMs?: number;
  undo(): Promise<unknown>;
}

export type Inject = (mesh: Mesh, random: Random) => Promise<Fault>;

const runOn = (mesh: Mesh, host: HostName, script: string) =>
  runOrThrow(["ip", "netns", "exec", mesh.machines[host].namespace, "sh", "-ec", script]);

function signalAll(mesh: Mesh, hosts: readonly HostName[], name: string, signal: NodeJS.Signals) {
  const daemons = hosts.map((host) => mesh.daemon(host, name));
  // SIGQUIT ends PostgreSQL at once too, and leaves no children that block its restart.
  for (const daemon of daemons)
    daemon.signal(name === "postgres" && signal === "SIGKILL" ? "SIGQUIT" : signal);
  return {
    description: `${signal === "SIGUSR2" ? "errors from" : `${signal} to`} ${name} on ${hosts}`,
    async undo() {
      for (const daemon of daemons) {
        if (signal === "SIGSTOP") daemon.signal("SIGCONT");
        else await daemon.stop("SIGKILL").then(() => daemon.start());
      }
    },
  };
}

const signalApp =
  (signal: NodeJS.Signals, ...kinds: App["serves"][]): Inject =>
  async (mesh, random) => {
    const { name, service, hosts } = choose(
      random,
      APPS.filter(({ serves }) => kinds.includes(serves)),
    );
    return { ...signalAll(mesh, hosts, name, signal), places: [name, service] };
  };

const signalAgent =
  (signal: NodeJS.Signals): Inject =>
  async (mesh, random) => {
    const host = choose(random, HOSTS);
    return { ...signalAll(mesh, [host], "agent", signal), places: [host] };
  };

const linkDown: Inject = async (mesh, random) => {
  const host = choose(random, HOSTS);
  const link = mesh.machines[host].namespace.replace("machine", "eth0");
  const setLink = (state: string) => runOrThrow(["ip", "link", "set", link, state]);
  await setLink("down");
  return { description: `link of ${host} down`, places: [host], undo: () => setLink("up") };
};

const firewall: Inject = async (mesh, random) => {
  const app = choose(random, APPS);
  const host = choose(random, app.hosts);
  const port = choose(random, host === "outside" ? [app.port] : [app.port, 15_008]);
  const rule = `meta l4proto { tcp, udp } th dport ${port} ${choose(random, ["drop", "reject"])}`;
  await runOn(
    mesh,
    host,
    `nft 'table inet fault { chain input { type filter hook input priority 0; ${rule}; }; }'`,
  );
  const blocked = port === app.port ? [app] : APPS.filter(({ hosts }) => hosts.includes(host));
  return {
    description: `firewall of ${host}: ${rule}`,
    places: [
      ...(host === "outside" ? [] : [host]),
      ...blocked.flatMap(({ name, service }) => [name, service]),
    ],
    undo: () => runOn(mesh, host, "nft delete table inet fault"),
  };
};

const deleteSecret: Inject = async (mesh, random) => {
  const name = choose(random, SECRETS);
  await mesh.succeed(`resource secret delete ${name} --yes`);
  // A gateway may keep the certificate for a minute. The outage begins with the first failure.
  const untilMs = Date.now() + 90_000;
  let startMs = Date.now();
  while (startMs < untilMs && (await mesh.judge()).length === 0) startMs = Date.now();
  return {
    description: `secret ${name} deleted`,
    startMs,
    places: [name, "edge", ...GATEWAY_HOSTS],
    undo: () => mesh.createSecret(name),
  };
};

const revoke: Inject = async (mesh, random) => {
  const gateway = {
    name: "edge",
    service: "edge",
    namespace: "istio-system",
    hosts: GATEWAY_HOSTS,
  };
  const app = choose(
    random,
    APPS.filter(({ hosts }) => !hosts.includes("outside")),
  );
  const { name, service, namespace, hosts } = choose(random, [gateway, app]);
  const host = choose(random, hosts);
  const grant = `${host} ${namespace}/${service}`;
  await mesh.succeed(`ca revoke ${grant}`);
  return {
    description: `revoked ${grant}`,
    places: [host, name, service],
    undo: () => mesh.succeed(`host grant add ${grant}`),
  };
};

export const FAULTS: readonly Inject[] = [
  ...(["SIGKILL", "SIGSTOP"] as const).flatMap((signal) => [
    signalApp(signal, "http", "https", "grpc", "udp"),
    signalApp(signal, "postgres", "redis"),
    signalAgent(signal),
  ]),
  signalApp("SIGUSR2", "http", "https", "grpc"),
  linkDown,
  firewall,
  deleteSecret,
  revoke,
];
