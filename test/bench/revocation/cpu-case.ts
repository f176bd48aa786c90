// Compares the CPU time of two real agents in turns: one with 10,000 revocations, and one with none.
// The client uses HBONE, so that it can choose when to make a handshake.
import assert from "node:assert/strict";
import { once } from "node:events";
import { existsSync, readFileSync } from "node:fs";
import { connect as connectHttp2 } from "node:http2";
import { connect, createSecureContext } from "node:tls";
import type { Programs, RealHost } from "#test/bench/control/real-host.ts";
import { cpuMicros } from "#test/bench/cpu.ts";
import { BACKEND } from "#test/e2e/support/ports.ts";
import { startWebMesh, until } from "./web-mesh.ts";

const [WARM_UP_TURNS, TURNS] = [5, 25];
const PER_TURN = { handshake: 20, request: 500 };
/** With an empty SETTINGS frame (RFC 9113 3.4). */
const PREFACE = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

async function startSubject(programs: Programs, entries: number) {
  const { name, machine, pid } = (await startWebMesh(programs, 1, entries)).hosts[0] as RealHost;
  const file = `${programs.directory}/${name}/identities/default@web.json`;
  await until("the certificate is stored", () => existsSync(file));
  const own = JSON.parse(readFileSync(file, "utf8"));
  const secureContext = createSecureContext({ key: own.keyPem, cert: own.certificates.join("") });
  const dial = () =>
    connect({
      host: machine.address,
      port: 15_008,
      secureContext,
      ALPNProtocols: ["h2"],
      rejectUnauthorized: false,
    });
  const tunnel = connectHttp2(`https://${machine.address}`, { createConnection: dial }).request(
    { ":method": "CONNECT", ":authority": `${machine.address}:${BACKEND.http}` },
    { endStream: false },
  );
  const work = {
    async handshake() {
      const socket = dial();
      socket.write(PREFACE);
      await once(socket, "data"); // the agent's SETTINGS
      socket.destroy();
    },
    async request() {
      tunnel.write("GET / HTTP/1.1\r\nhost: web\r\n\r\n");
      assert.match(String(await once(tunnel, "data")), /^HTTP\/1.1 200/);
    },
  };
  return { ...work, pid };
}
type Subject = Awaited<ReturnType<typeof startSubject>>;

/** Alternates after each operation, so that other load affects both agents alike. */
async function microsOfTurn(subjects: readonly Subject[], kind: keyof typeof PER_TURN) {
  const before = subjects.map(({ pid }) => cpuMicros([pid]));
  for (let i = 0; i < PER_TURN[kind]; i++)
    for (const one of i % 2 ? subjects : subjects.toReversed()) await one[kind]();
  return subjects.map(({ pid }, i) => (cpuMicros([pid]) - (before[i] ?? 0)) / PER_TURN[kind]);
}

const quantile = (values: readonly number[], part: number): string =>
  (values.toSorted((a, b) => a - b)[Math.floor(values.length * part)] ?? 0).toFixed(2);

export async function measureCpu(programs: Programs): Promise<void> {
  const [none, full] = [await startSubject(programs, 0), await startSubject(programs, 10_000)];
  for (const kind of ["request", "handshake"] as const) {
    const [bases, ratios]: [number[], number[]] = [[], []];
    for (let turn = -WARM_UP_TURNS; turn < TURNS; turn++) {
      const [base = 0, listed = 0] = await microsOfTurn([none, full], kind);
      if (turn < 0) continue;
      bases.push(base);
      ratios.push(listed / base);
    }
    console.log(
      `CPU for a ${kind}: ${quantile(bases, 0.5)} us without entries, times ${quantile(ratios, 0.5)} with 10,000 (quartiles ${quantile(ratios, 0.25)} and ${quantile(ratios, 0.75)})`,
    );
  }
}
