// Tests the guard rules with real agents. A host whose firewall was flushed still rejects plaintext
// to its declared ports, whether or not its agent runs.

import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { existsSync } from "node:fs";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { untilAddressesProven } from "#test/e2e/support/platforms.ts";
import { BACKEND, UID } from "#test/e2e/support/ports.ts";
import { ADDRESS, ADDRESS6, canRun, eventually } from "#test/support/hosts/hosts.ts";
import type { Remote } from "#test/support/hosts/remote.ts";

const can = await canRun("the guard");
let mesh: Mesh;
let outside: Remote;

beforeAll(async () => {
  if (!can) return;
  mesh = await Mesh.up();
  await untilAddressesProven(mesh);
  outside = await mesh.remote("c", UID.outside);
});
afterAll(() => mesh?.down());

const root = { uid: 0 };
const onB = async (...command: readonly string[]): Promise<string> => {
  const { code, stdout, stderr } = await mesh.hosts.run("b", command, root);
  expect(`${command.join(" ")}: ${code} ${stderr}`).toBe(`${command.join(" ")}: 0 `);
  return stdout;
};
const emptyFirewall = async (): Promise<void> => {
  await onB("nft", "flush", "ruleset");
  for (const program of ["iptables", "ip6tables"]) await onB(program, "-t", "nat", "-F");
};
/** The response that a host without an agent gets from the app on b. */
const getPlain = async (host: string): Promise<string> => {
  const job = {
    host,
    port: BACKEND.http,
    send: "GET /plain HTTP/1.1\r\nhost: web\r\nconnection: close\r\n\r\n",
  };
  return (await outside.run((kit, one) => kit.converse(one), job)).text;
};
const refused = async (): Promise<number> => {
  const counters = await onB("nft", "list", "counters");
  return [...counters.matchAll(/packets (\d+)/g)].reduce((sum, [, n]) => sum + Number(n), 0);
};

/** The pids of the processes on b that own its guard table. */
const holders = async (): Promise<number[]> => {
  const reads =
    'for p in $(ip netns pids "$1"); do readlink "/proc/$p/fd/0" | grep -q "/guard$" && echo "$p"; done; true';
  const found = await onB("sh", "-c", reads, "sh", mesh.hosts.namespaceOf("b"));
  return found.trim().split("\n").filter(Boolean).map(Number);
};

describe.skipIf(!can)("a host that boots", () => {
  test("rejects plaintext before its first agent starts, and keeps one guard process from then on", async () => {
    await mesh.kill("b");
    expect((await mesh.redirect("b", "remove")).stderr).toBe("");
    expect(await getPlain(ADDRESS.b)).toContain("200"); // no mesh rules are installed
    expect((await mesh.redirect("b", "apply", "--boot")).stderr).toBe("");
    const guardPids = await holders();
    expect(guardPids).toHaveLength(1);
    expect(await getPlain(ADDRESS.b)).toBe("");
    await emptyFirewall();
    expect(await getPlain(ADDRESS.b)).toBe("");
    mesh.startAgent("b");
    await mesh.untilServing("b");
    expect(await getPlain(ADDRESS.b)).toContain("200");
    expect((await mesh.upgrade("b")).stderr).toBe("");
    expect(await getPlain(ADDRESS.b)).toContain("200");
    expect(await holders()).toEqual(guardPids);
    // Replaces the upgraded agent with one that `mesh` tracks, for the following tests.
    const successor = (await mesh.status("b"))?.pid ?? 0;
    process.kill(successor, "SIGKILL");
    // Its sockets are free once the process is gone.
    await eventually("the new agent process exits", async () => !existsSync(`/proc/${successor}`));
    mesh.startAgent("b");
    await mesh.untilServing("b");
  });

  test("rejects plaintext also if the state directory is read-only at boot", async () => {
    await mesh.kill("b");
    expect((await mesh.redirect("b", "remove")).stderr).toBe("");
    const state = mesh.stateOf("agent-b");
    const asUnit = `mount --bind "$0" "$0" && mount -o remount,bind,ro "$0" &&
      exec setpriv --reuid ${UID.agent} --regid ${UID.agent} --clear-groups --inh-caps +net_admin,+net_raw --ambient-caps +net_admin,+net_raw "$@"`;
    const boot = [
      mesh.executable ?? "",
      "host",
      "redirect",
      "apply",
      "--boot",
      "--state-dir",
      state,
    ];
    expect(await onB("sh", "-c", asUnit, state, ...boot)).toContain("applied");
    expect(await getPlain(ADDRESS.b)).toBe("");
    mesh.startAgent("b");
    await mesh.untilServing("b");
    expect(await getPlain(ADDRESS.b)).toContain("200");
    expect(await holders()).toHaveLength(1);
  });
});

describe.skipIf(!can)("a host whose firewall was flushed", () => {
  test("rejects plaintext while its agent is dead, and serves again once the agent is back", async () => {
    expect(await getPlain(ADDRESS.b)).toContain("200");
    await mesh.kill("b");
    await emptyFirewall();
    const before = await refused();
    for (const address of [ADDRESS.b, ADDRESS6.b]) expect(await getPlain(address)).toBe("");
    expect(await refused()).toBe(before + 2);
    mesh.startAgent("b");
    await mesh.untilServing("b");
    expect(await getPlain(ADDRESS.b)).toContain("200");
    await eventually(
      "a request succeeds",
      async () => (await mesh.curl("http://web/back")).code === "200",
    );
    expect((await mesh.redirect("b", "status")).stdout).toContain("the rules are as planned");
  });

  test("is repaired by its agent, which is not ready meanwhile and logs the rejected clients", async () => {
    await eventually("the agent reports that it is not ready", async () => {
      await emptyFirewall();
      for (let i = 0; i < 20; i++) if (!(await mesh.isReady("b"))) return true;
      return false;
    });
    await eventually("the agent is ready", () => mesh.isReady("b"));
    await eventually("the app responds", async () => (await getPlain(ADDRESS.b)).includes("200"));
    expect(mesh.log("agent-b")).toMatch(
      /another program changed the redirect rules.*"changed":\["/,
    );
    expect((await mesh.redirect("b", "status")).stdout).toContain("the rules are as planned");
    // These connections arrived in the previous test, while no agent ran.
    await eventually("the rejected plaintext connections are logged", () =>
      /refused plaintext connections.*10\.79\.1\.3 to port 8080/.test(mesh.log("agent-b")),
    );
    expect((await mesh.status("b"))?.redirect.refused).toBeGreaterThan(1);
  });

  test("gets a new guard process when the old one is killed", async () => {
    const [holder = 0, ...others] = await holders();
    expect([holder > 1, others]).toEqual([true, []]);
    process.kill(holder, "SIGKILL");
    // The agent may be comparing the rules at that moment, in which case it logs no reason.
    await eventually("a new guard process starts", async () =>
      (await holders()).some((one) => one !== holder),
    );
    await eventually("the guard table exists", async () =>
      (await onB("nft", "list", "tables")).includes("inet ironmesh_guard\n"),
    );
  });

  test("has neither guard nor redirect after `redirect remove`, though its agent runs", async () => {
    expect((await mesh.redirect("b", "remove")).stderr).toBe("");
    expect(await onB("nft", "list", "tables")).not.toContain("ironmesh");
    await eventually("the agent logs the removal of the redirect", () =>
      mesh.log("agent-b").includes("`meshctl host redirect remove` removed"),
    );
    expect(await onB("nft", "list", "tables")).not.toContain("ironmesh");
    expect((await mesh.status("b"))?.redirect).toMatchObject({
      isApplied: false,
      problem: expect.stringContaining("removed by `meshctl host redirect remove`"),
    });
    expect(await getPlain(ADDRESS.b)).toContain("200");
    expect((await mesh.redirect("b", "apply")).stdout).toContain("applied");
    expect(await onB("nft", "list", "tables")).toContain("inet ironmesh_guard\n");
    expect((await mesh.status("b"))?.redirect.isApplied).toBe(true);
  });
});

const OPEN_PORT = 9_200;
const OPEN = `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: open }
spec:
  hosts: [b]
  serviceAccount: backend
  process: { uid: ${UID.secureTwo} }
  services:
    - name: open
      ports: [{ port: ${OPEN_PORT}, protocol: TCP, whileAgentIsDown: OPEN }]
`;

describe.skipIf(!can)("a port that is OPEN while the agent is down", () => {
  test("is served by the agent while it runs, and by the app alone while it does not", async () => {
    const app = await mesh.remote("b", UID.secureTwo);
    await app.run(async (kit, port) => {
      const server = kit.createServer((socket) => {
        socket.on("error", () => {});
        socket.end(`from ${socket.remoteAddress}`);
      });
      await new Promise<void>((resolve) => server.listen(port, "0.0.0.0", resolve));
    }, OPEN_PORT);
    await mesh.apply(OPEN);
    const localUser = await mesh.remote("b", UID.unmanaged);
    const readGreeting = async (remote: Remote): Promise<string> =>
      (await remote.run((kit, one) => kit.converse(one), { host: ADDRESS.b, port: OPEN_PORT }))
        .text;
    // The app sees the same addresses either way, so only the agent's counter shows the path.
    // Returns undefined if a client was rejected.
    const isCounted = async (): Promise<boolean | undefined> => {
      const count = () => mesh.metric("b", "istio_tcp_connections_opened_total", "open");
      const before = await count();
      const seen = [await readGreeting(outside), await readGreeting(localUser)];
      if (seen.includes("")) return undefined;
      expect(seen).toEqual([`from ${ADDRESS.c}`, `from ${ADDRESS.b}`]);
      return (await count()) > before;
    };
    expect(await isCounted()).toBe(true);
    await mesh.kill("b");
    await eventually("connections reach the app without the agent", async () => {
      const seen = [await readGreeting(outside), await readGreeting(localUser)];
      return seen.join() === `from ${ADDRESS.c},from ${ADDRESS.b}`;
    });
    expect(await getPlain(ADDRESS.b)).toBe(""); // all other ports stay closed
    mesh.startAgent("b");
    await mesh.untilServing("b");
    expect(await isCounted()).toBe(true);
    expect((await mesh.redirect("b", "remove")).stderr).toBe("");
    await eventually("connections bypass the agent", async () => (await isCounted()) === false);
    expect((await mesh.redirect("b", "apply")).stderr).toBe("");
    await eventually("connections are redirected", isCounted);
  });
});

const LATE_PORT = 9_100;
const LATE = `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: late }
spec:
  hosts: [b]
  serviceAccount: backend
  process: { uid: ${UID.secureOne} }
  services: [{ name: late, ports: [{ port: 9100, targetPort: ${LATE_PORT}, protocol: TCP }] }]
`;
const STRICT = `
apiVersion: security.istio.io/v1
kind: PeerAuthentication
metadata: { name: default }
spec: { mtls: { mode: STRICT } }
`;

describe.skipIf(!can)("plaintext connections that are open when their port is declared", () => {
  const talk = (remote: Remote, text: string): Promise<string> =>
    remote.run(
      (kit, line) =>
        new Promise<string>((resolve) => {
          const socket = kit.sockets.get("old");
          const timer = setTimeout(() => resolve("silence"), 2_000);
          const end = (reply: string): void => {
            clearTimeout(timer);
            resolve(reply);
          };
          if (socket === undefined || socket.destroyed) end("ended");
          socket?.once("data", (bytes) => end(bytes.toString()));
          socket?.once("close", () => end("ended"));
          socket?.write(line);
        }),
      text,
    );

  test("stay open and are reported under PERMISSIVE, and are reset under STRICT", async () => {
    const app = await mesh.remote("b", UID.secureOne);
    await app.run(async (kit, port) => {
      const server = kit.createServer((socket) => {
        socket.on("error", () => {});
        socket.on("close", () => kit.counts.set("closed", (kit.counts.get("closed") ?? 0) + 1));
        socket.pipe(socket);
      });
      await new Promise<void>((resolve) => server.listen(port, "::", resolve));
    }, LATE_PORT);
    const callers = [outside, await mesh.remote("b", UID.unmanaged)];
    for (const caller of callers)
      await caller.run(
        (kit, port, host) => {
          const socket = kit.connect(port, host);
          socket.on("error", () => {});
          kit.sockets.set("old", socket);
          return new Promise<void>((resolve) => socket.once("connect", resolve));
        },
        LATE_PORT,
        ADDRESS.b,
      );
    await mesh.apply(LATE);
    for (const caller of callers) expect(await talk(caller, "permissive")).toBe("permissive");
    const { stdout } = await mesh.redirect("b", "status");
    expect(stdout.match(/is connected to 10\.79\.1\.2:9100 in plaintext/g)).toHaveLength(2);
    expect((await mesh.check("b")).stdout).toContain("past-the-agent");
    await mesh.apply(STRICT);
    await eventually(
      "the plaintext connection is reset",
      async () => (await talk(outside, "strict")) === "ended",
    );
    for (const caller of callers) expect(await talk(caller, "strict")).toBe("ended");
    expect(await app.run((kit) => kit.counts.get("closed"))).toBe(2);
    expect(mesh.log("agent-b")).toMatch(/reset plaintext connections.*2/);
  });
});
