// Tests watching containers, against fake runtimes that respond as Docker and podman do.
import { afterAll, afterEach, expect, test } from "bun:test";
import { mkdtempSync, rmSync } from "node:fs";
import { createServer, type Server, type Socket } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { cgroupOf, reportContainers } from "./container-runtimes.ts";

const directory = mkdtempSync(join(tmpdir(), "ironmesh-runtime-"));
const made: FakeRuntime[] = [];
afterEach(async () => {
  for (const runtime of made.splice(0)) await runtime.stop();
});
afterAll(() => rmSync(directory, { recursive: true, force: true }));

interface FakeContainer {
  readonly name: string;
  readonly address: string;
  /** The response is delayed until this resolves. */
  readonly after?: Promise<void>;
}

class FakeRuntime {
  readonly socket: string;
  readonly containers = new Map<string, FakeContainer>();
  readonly #listeners = new Set<Socket>();
  readonly #open = new Set<Socket>();
  #server: Server | undefined;
  /** Number of accepted connections. */
  connections = 0;

  constructor(name: string) {
    this.socket = join(directory, name);
    made.push(this);
  }

  start(): Promise<void> {
    const server = createServer((socket) => {
      this.connections++;
      this.#open.add(socket);
      socket.on("error", () => {});
      socket.on("data", (bytes) => void this.#respond(socket, String(bytes).split(" ")[1] ?? ""));
    });
    this.#server = server;
    return new Promise((resolve) => server.listen(this.socket, () => resolve()));
  }

  async #respond(socket: Socket, target: string): Promise<void> {
    // Like podman, sends no byte before the first event.
    if (target.startsWith("/events")) this.#listeners.add(socket);
    else if (target === "/containers/json")
      sendJson(
        socket,
        [...this.containers.keys()].map((Id) => ({ Id, NetworkSettings: { Networks: null } })),
      );
    else {
      const container = this.containers.get(target.split("/")[2] ?? "");
      await container?.after;
      if (container === undefined) socket.end("HTTP/1.0 404 Not Found\r\n\r\n{}");
      else if (container.name === "bare") sendJson(socket, { State: null, NetworkSettings: null });
      else
        sendJson(socket, {
          Name: `/${container.name}`,
          NetworkSettings: { IPAddress: "", Networks: { one: { IPAddress: container.address } } },
        });
    }
  }

  emit(Action: string, ID: string, Type = "container"): void {
    const event = JSON.stringify({ Type, Action, Actor: { ID, Attributes: { container: ID } } });
    for (const socket of this.#listeners) socket.write(`HTTP/1.0 200 OK\r\n\r\n${event}\n`);
  }

  async stop(): Promise<void> {
    for (const socket of this.#open) socket.destroy();
    this.#listeners.clear();
    await new Promise((resolve) => this.#server?.close(resolve) ?? resolve(undefined));
  }
}

const sendJson = (socket: Socket, value: unknown): void =>
  void socket.end(`HTTP/1.0 200 OK\r\n\r\n${JSON.stringify(value)}`);

/** Watches the runtimes and collects the reported lines. */
async function watch(...runtimes: readonly FakeRuntime[]) {
  const lines: string[] = [];
  let wake: (() => void) | undefined;
  await reportContainers(
    (line) => {
      lines.push(line);
      wake?.();
    },
    runtimes.map(({ socket }, i) => ({ name: `runtime ${i}`, socket })),
  );
  return {
    lines,
    last: () => JSON.parse(lines.at(-1) ?? "{}"),
    /** Resolves when the last line has `count` containers. */
    async until(count: number): Promise<void> {
      while (JSON.parse(lines.at(-1) ?? "{}").containers?.length !== count)
        await new Promise<void>((resolve) => {
          wake = resolve;
        });
    },
  };
}

test("containers are reported when they start, and removed when they end", async () => {
  const docker = new FakeRuntime("docker");
  docker.containers.set("1", { name: "jobs", address: "172.17.0.2" });
  docker.containers.set("2", { name: "no\u001bname", address: "fd00::2" });
  docker.containers.set("3", { name: "hostnet", address: "" });
  docker.containers.set("0", { name: "bare", address: "" });
  await docker.start();
  const watcher = await watch(docker, new FakeRuntime("absent"));
  const [jobs, nameless] = [
    ["jobs", "172.17.0.2"],
    ["", "fd00::2"],
  ];
  await watcher.until(2);
  expect(watcher.last()).toEqual({ runtimes: ["runtime 0"], containers: [jobs, nameless] });

  docker.emit("die", "1");
  await watcher.until(1);
  expect(watcher.last().containers).toEqual([nameless]);

  docker.containers.set("4", { name: "other", address: "172.17.0.2" });
  docker.emit("exec_create: true", "2");
  docker.emit("connect", "4", "network");
  await watcher.until(2);
  expect(watcher.last().containers).toEqual([nameless, ["other", "172.17.0.2"]]);
});

test("an inspect response that is older than the container's end is ignored", async () => {
  const docker = new FakeRuntime("docker");
  const response = Promise.withResolvers<void>();
  docker.containers.set("0", { name: "first", address: "172.17.0.9" });
  await docker.start();
  const watcher = await watch(docker);
  await watcher.until(1);
  docker.containers.set("1", { name: "jobs", address: "172.17.0.2", after: response.promise });
  docker.containers.set("2", { name: "other", address: "172.17.0.2" });
  docker.emit("start", "1");
  docker.emit("die", "1");
  response.resolve();
  docker.emit("start", "2");
  await watcher.until(2);
  expect(watcher.lines.some((line) => line.includes("jobs"))).toBe(false);
  expect(watcher.last().containers).toEqual([
    ["first", "172.17.0.9"],
    ["other", "172.17.0.2"],
  ]);
});

test("a stopped runtime is not started by socket activation", async () => {
  const docker = new FakeRuntime("docker");
  await docker.start();
  const activation = { unit: directory, pidFile: join(directory, "pid") };
  const runtime = { name: "Docker", socket: docker.socket, activation };
  const lines: string[] = [];
  await reportContainers((line) => lines.push(line), [runtime]);
  expect([lines, docker.connections]).toEqual([['{"runtimes":[],"containers":[]}'], 0]);
});

test("a stopped runtime's containers are removed, and return when it restarts", async () => {
  const docker = new FakeRuntime("docker");
  docker.containers.set("1", { name: "jobs", address: "172.17.0.2" });
  await docker.start();
  const watcher = await watch(docker);
  await watcher.until(1);
  await docker.stop();
  await watcher.until(0);
  expect(watcher.last()).toEqual({ runtimes: [], containers: [] });
  await docker.start();
  await watcher.until(1);
  expect(watcher.last().containers).toEqual([["jobs", "172.17.0.2"]]);
});

test("a container's cgroup is the one with its id, never a shared one or another container's", () => {
  const [id, other] = ["a".repeat(64), "b".repeat(64)];
  const found = [
    `0::/system.slice/docker-${id}.scope/init.scope\n`,
    `7:freezer:/docker/${id}\n0::/system.slice/containerd.service\n`,
    `7:freezer:/docker/${other}\n0::/docker/${other}\n`,
    `0::/a b/${id}\n`,
  ].map((lines) => cgroupOf(id, lines));
  expect(found).toEqual([`system.slice/docker-${id}.scope`, `docker/${id}`, undefined, undefined]);
});
