// Names, addresses and cgroups of this host's containers, as Docker and podman tell them. Whoever may ask them is as good as root, so this runs in a process of its
// own (`meshctl containers`) that does nothing else.
// Both speak Docker's API. In HTTP/1.0 an answer ends with its connection, and needs no further parsing.
import { existsSync, readFileSync } from "node:fs";
import { connect, type Socket } from "node:net";
import { isCgroupPath } from "../../base/net/cgroup-path.ts";
import { type ContainersLine, isContainerName } from "../../base/net/containers-line.ts";
import { ipFamily } from "../../base/net/ip-text.ts";
import { readLines } from "../files/lines.ts";

interface RuntimeEndpoint {
  readonly name: string;
  readonly socket: string;
  /** Where this unit is, systemd starts the runtime for whoever connects. Without the other file it does not run, and is left alone. */
  readonly activation?: { readonly unit: string; readonly pidFile: string };
}
const RUNTIMES: readonly RuntimeEndpoint[] = [
  {
    name: "Docker",
    socket: "/run/docker.sock",
    activation: { unit: "/lib/systemd/system/docker.socket", pidFile: "/run/docker.pid" },
  },
  { name: "podman", socket: "/run/podman/podman.sock" },
];

/** Doubled while a runtime fails: systemd gives a socket up whose service fails 5 times in 10 s. */
const RETRY_MS = 1_000;
const RETRY_MAX_MS = 16_000;
const RESPONSE_BYTES_MAX = 64 * 1_048_576;
const EVENT_MAX = 1_048_576;
/** Asked about at a time. */
const INSPECTS_MAX = 8;
const CONTAINERS_MAX = 4_096;
/** Of containers without an address. With CONTAINERS_MAX it keeps a line within what the agent reads. */
const CGROUPS_MAX = 1_024;

/** Both runtimes' words. */
const ENDS = new Set(["die", "died", "cleanup", "destroy", "remove"]);
const CHANGES = new Set(["start", "restart", "rename", "connect", "disconnect"]);

interface Container {
  readonly name: string;
  readonly addresses: readonly string[];
  /** Of one without addresses. */
  readonly cgroup: string | undefined;
}

/** Calls `tell` with a line at the start, and after each change. */
export async function reportContainers(
  emit: (line: string) => void,
  endpoints: readonly RuntimeEndpoint[] = RUNTIMES,
): Promise<void> {
  let lastLine = "";
  let timer: ReturnType<typeof setTimeout> | undefined;
  const write = (): void => {
    timer = undefined;
    const line = lineOf(runtimes);
    if (line !== lastLine) emit(line);
    lastLine = line;
  };
  let hasBegun = false;
  const runtimes = endpoints.map(
    (endpoint) =>
      new Runtime(endpoint, () => {
        // Many may end or start at once.
        if (hasBegun) timer ??= setTimeout(write, 1);
      }),
  );
  await Promise.all(runtimes.map((runtime) => runtime.watch()));
  hasBegun = true;
  write();
}

function lineOf(runtimes: readonly Runtime[]): string {
  const live = runtimes.filter(({ isLive }) => isLive);
  const all = live.flatMap((runtime) => [...runtime.containers.values()]);
  const cgroups = all
    .flatMap(({ name, cgroup }) =>
      cgroup === undefined || name === "" ? [] : [[name, cgroup] as const],
    )
    .slice(0, CGROUPS_MAX);
  const containers = all
    .flatMap(({ name, addresses }) => addresses.map((address) => [name, address] as const))
    .slice(0, CONTAINERS_MAX);
  const line: ContainersLine = { runtimes: live.map(({ endpoint }) => endpoint.name), containers };
  return JSON.stringify(cgroups.length === 0 ? line : { ...line, cgroups });
}

class Runtime {
  readonly endpoint: RuntimeEndpoint;
  readonly containers = new Map<string, Container>();
  /** It runs, and tells of its containers as soon as it can. */
  isLive = false;
  #isInspectingAll = false;
  #retryMs = RETRY_MS;
  readonly #onChange: () => void;
  /** The last question about each container: what happens to it meanwhile makes the answer void. */
  readonly #pending = new Map<string, object>();

  constructor(endpoint: RuntimeEndpoint, onChange: () => void) {
    this.endpoint = endpoint;
    this.#onChange = onChange;
  }

  /** Resolves when it is known whether it runs. */
  watch(): Promise<void> {
    const { activation } = this.endpoint;
    const again = (afterMs: number): void => void setTimeout(() => void this.watch(), afterMs);
    if (activation && existsSync(activation.unit) && !existsSync(activation.pidFile)) {
      again(RETRY_MS);
      return Promise.resolve();
    }
    return new Promise((resolve) => {
      // From a second ago: podman begins to listen some time after it was asked.
      const target = `/events?since=${Math.floor(Date.now() / 1_000) - 1}`;
      const events = request(this.endpoint.socket, target);
      readLines(events, EVENT_MAX, (line) => this.#onEventLine(line));
      events.once("connect", () => {
        this.isLive = true;
        this.#onChange();
        this.#inspectAll().catch(() => events.destroy());
        resolve();
      });
      events.once("close", () => {
        // Before it answers again, it may have given their addresses to others.
        this.isLive = false;
        this.containers.clear();
        this.#pending.clear();
        this.#onChange();
        again(this.#retryMs);
        this.#retryMs = Math.min(2 * this.#retryMs, RETRY_MAX_MS);
        resolve();
      });
    });
  }

  async #inspectAll(): Promise<void> {
    const listed = (await getJson(this.endpoint.socket, "/containers/json")) as readonly {
      Id: string;
    }[];
    const ids = listed.map(({ Id }) => Id);
    this.#retryMs = RETRY_MS;
    this.#isInspectingAll = true;
    for (let i = 0; i < ids.length; i += INSPECTS_MAX)
      await Promise.all(ids.slice(i, i + INSPECTS_MAX).map((id) => this.#inspect(id)));
    this.#isInspectingAll = false;
    this.#onChange();
  }

  /** Lines of the answer's head are no JSON. */
  #onEventLine(line: string): void {
    if (!line.startsWith("{")) return;
    const { Type, Action = "", Actor } = JSON.parse(line) as RuntimeEvent;
    const id = Type === "network" ? Actor?.Attributes?.["container"] : Actor?.ID;
    if (id === undefined || (Type !== "network" && Type !== "container")) return;
    if (ENDS.has(Action)) {
      this.#pending.delete(id);
      this.containers.delete(id);
      this.#onChange();
    } else if (CHANGES.has(Action)) void this.#inspect(id);
  }

  /** Docker answers for a container that is being started once it runs. */
  async #inspect(id: string): Promise<void> {
    const token = {};
    this.#pending.set(id, token);
    const response = await getJson(this.endpoint.socket, `/containers/${id}/json`).catch(
      () => undefined,
    );
    if (this.#pending.get(id) !== token) return;
    this.#pending.delete(id);
    const container = containerOf(response as InspectedContainer | undefined);
    if (container.addresses.length === 0 && container.cgroup === undefined)
      this.containers.delete(id);
    else this.containers.set(id, container);
    if (!this.#isInspectingAll) this.#onChange();
  }
}

interface RuntimeEvent {
  readonly Type?: string;
  readonly Action?: string;
  readonly Actor?: { readonly ID?: string; readonly Attributes?: Readonly<Record<string, string>> };
}

interface InspectedAddresses {
  readonly IPAddress?: string;
  readonly GlobalIPv6Address?: string;
}
interface InspectedContainer {
  readonly Id?: string;
  readonly Name?: string;
  readonly State?: { readonly Pid?: number };
  readonly NetworkSettings?: InspectedAddresses & {
    readonly Networks?: Readonly<Record<string, InspectedAddresses | null>> | null;
  };
}

/** Undefined: it is gone. */
function containerOf({
  Id = "",
  Name = "",
  State,
  NetworkSettings = {},
}: InspectedContainer = {}): Container {
  const name = Name.replace(/^\//, "");
  const networks = [NetworkSettings, ...Object.values(NetworkSettings.Networks ?? {})];
  const texts = networks.flatMap((one) => [one?.IPAddress ?? "", one?.GlobalIPv6Address ?? ""]);
  const addresses = [...new Set(texts)].filter((address) => ipFamily(address) !== 0);
  return {
    name: isContainerName(name) ? name : "",
    addresses,
    cgroup: addresses.length > 0 ? undefined : cgroupOf(Id, cgroupsOfProcess(State?.Pid ?? 0)),
  };
}

function cgroupsOfProcess(pid: number): string {
  try {
    return readFileSync(`/proc/${Number(pid)}/cgroup`, "utf8");
  } catch {
    return ""; // the container has ended
  }
}

/** The container's own cgroup, given /proc/PID/cgroup of its first process (cgroups(7)): the path down to the part with its id. So a
 *  reused PID, a cgroup that all containers share, and a sub-cgroup of the container are never taken for it. Version 2 comes first. */
export function cgroupOf(id: string, lines: string): string | undefined {
  if (!/^[0-9a-f]{64}$/.test(id)) return undefined;
  const below = (hierarchy: string): string | undefined =>
    new RegExp(`^${hierarchy}:/(.*?${id}[^/\\n]*)`, "m").exec(lines)?.[1];
  const path = below("0:") ?? below("\\d+:[^:\\n]*freezer[^:\\n]*");
  return path !== undefined && isCgroupPath(path) ? path : undefined;
}

function request(path: string, target: string): Socket {
  const socket = connect({ path });
  socket.once("connect", () => socket.write(`GET ${target} HTTP/1.0\r\n\r\n`));
  socket.on("error", () => socket.destroy());
  return socket;
}

function getJson(path: string, target: string): Promise<unknown> {
  return new Promise((resolve, reject) => {
    const socket = request(path, target);
    const pieces: Buffer[] = [];
    let bytes = 0;
    socket.on("data", (piece: Buffer) => {
      pieces.push(piece);
      bytes += piece.length;
      if (bytes > RESPONSE_BYTES_MAX) socket.destroy();
    });
    socket.once("close", () => {
      const text = Buffer.concat(pieces).toString();
      const isOk = /^HTTP\/1\.[01] 200 /.test(text);
      try {
        if (!isOk) throw new Error(`${path} answered ${text.slice(0, 200)}`);
        resolve(JSON.parse(text.slice(text.indexOf("\r\n\r\n"))));
      } catch (error) {
        reject(error);
      }
    });
  });
}
