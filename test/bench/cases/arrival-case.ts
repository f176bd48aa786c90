// Measures short connections from a host without an agent to an app in the mesh. The app's agent
// pays for the redirect and for a socket with the client's source address. Also checks whether a
// single client runs out of ports.

import {
  addHost,
  addressOf,
  answers,
  LOAD_CORE,
  PROXY_CORE,
  runToEnd,
  start,
  until,
} from "#test/bench/hosts.ts";
import type { Mesh } from "#test/bench/mesh.ts";
import { OPAQUE_PORT, PEER_BACKEND_PORT, TCP_DEFAULTS, write } from "#test/bench/peers.ts";
import { program } from "#test/bench/programs.ts";
import type { Row } from "#test/bench/table.ts";
import { CLOSING, inTurns, newRows } from "./connection-cases.ts";
import type { Pace } from "./load-cases.ts";

const PORT = 8035;
/** change-case.ts uses the lower host numbers. */
const EXTRA_HOST = 50;
const CALLS_PER_SECOND = 1_000;
const SECONDS = 65;

function startHaproxy(): number {
  const config = write(
    "haproxy-arrivals.cfg",
    `${TCP_DEFAULTS}
frontend f
  bind ${addressOf("b")}:${PORT}
  default_backend b
backend b
  server s ${addressOf("b")}:${PEER_BACKEND_PORT}`,
  );
  return start("b", ["haproxy", "-db", "-f", config], { core: PROXY_CORE }).pid ?? 0;
}

export async function arrivalCase(mesh: Mesh, pace: Pace): Promise<Row[]> {
  const haproxy = startHaproxy();
  const host = addHost(EXTRA_HOST);
  const address = addressOf("b");
  await until("haproxy", () => answers(host, `http://${address}:${PORT}/100`));
  const contenders = [
    { name: "ironmesh", address, port: OPAQUE_PORT, pids: [mesh.agents.b], host },
    { name: "haproxy", address, port: PORT, pids: [haproxy], host },
  ];
  const found = await inTurns(contenders, pace, CLOSING);
  const rows = newRows("short connections of a host without an agent", found);
  return [...rows, oneCaller(host)];
}

/** Opens connections from one address, for longer than a socket stays in TIME_WAIT. */
function oneCaller(host: string): Row {
  const said = runToEnd(
    host,
    program("caller", addressOf("b"), `${OPAQUE_PORT}`, `${CALLS_PER_SECOND}`, `${SECONDS}`),
    { core: LOAD_CORE },
  );
  const [, answered, failed] = /answered (\d+) failed (\d+)/.exec(said) ?? [];
  console.error(`${SECONDS} s of calls: ${said.trim()}`);
  if (Number(answered) < CALLS_PER_SECOND) throw new Error(`one caller: ${said}`);
  return {
    name: `one caller, ${CALLS_PER_SECOND} connections a second for ${SECONDS} s`,
    measure: "failed",
    ours: Number(failed),
  };
}
