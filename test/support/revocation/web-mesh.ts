// A config server and real agents that all run one STRICT workload under one service account.
import { mkdtempSync } from "node:fs";
import { setTimeout } from "node:timers/promises";
import { inLanes } from "#test/bench/control/prepared-mesh.ts";
import { type Programs, RealHost } from "#test/bench/control/real-host.ts";
import { Server } from "#test/bench/control/server.ts";
import { tokenForAll } from "#test/bench/control/traffic-case.ts";
import { BACKEND, UID } from "#test/e2e/support/ports.ts";
import { eventually } from "#test/support/hosts/hosts.ts";

/** The pause between two requests to one host, and so the resolution of the measured times. */
export const GAP_MS = 50;
const metadata = { name: "web" };
const documents = [
  {
    apiVersion: "security.istio.io/v1",
    kind: "PeerAuthentication",
    metadata,
    spec: { mtls: { mode: "STRICT" } },
  },
  {
    apiVersion: "ironmesh.dev/v1",
    kind: "Workload",
    metadata,
    spec: {
      hostSelector: { matchLabels: { role: "web" } },
      serviceAccount: "web",
      process: { uid: UID.backend },
      services: [{ name: "web", ports: [{ port: BACKEND.http, protocol: "HTTP" }] }],
    },
  },
];
let started = 0;

export const until = (what: string, isDone: () => Promise<boolean> | boolean) =>
  eventually(what, async () => (await isDone()) || setTimeout(250, false), 90_000);

export async function startWebMesh(programs: Programs, agents: number) {
  const stateDir = mkdtempSync(`${programs.directory}/server-`);
  const server = await new Server([programs.meshctl], stateDir).start();
  await server.operate("POST", "/v1/apply?now=1", { documents });
  const token = await tokenForAll(server, 1);
  const hosts: RealHost[] = [];
  await inLanes(agents, 3, async () => {
    const host = new RealHost(`web-${started++}`, programs, GAP_MS);
    hosts.push(host);
    await host.start(token, ["--access-log", "off"]);
  });
  await until("all hosts have the list", async () => {
    const { confirmed } = await server.operate<{ confirmed: [] }>("GET", "/v1/revocations/hosts");
    return confirmed.length === agents;
  });
  return { server, stateDir, hosts };
}
