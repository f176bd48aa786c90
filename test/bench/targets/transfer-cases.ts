// Bulk transfers through an mTLS pair: their CPU on a local link, and their throughput over a round
// trip of 40 ms.
import type { Contender, Pace } from "#test/bench/cases/load-cases.ts";
import { impair } from "#test/bench/hosts.ts";
import type { Lab } from "#test/bench/lab.ts";
import { iperf } from "#test/bench/measure.ts";
import { CLIENT_UID } from "#test/bench/mesh.ts";
import { DOWNLOAD_BYTES } from "#test/bench/peers.ts";
import type { Row } from "#test/bench/table.ts";
import {
  contendersOf,
  direct,
  GRPC,
  grpcProgram,
  IPERF,
  NGINX,
  runClient,
  throughMesh,
} from "./apps.ts";
import { alternate, compare, counted, withCpu } from "./turns.ts";

const CPU = "CPU ms/MB";
const SPEED = "Mbit/s";
const DOWNLOAD_MB = DOWNLOAD_BYTES / 1e6;

/** Downloads the large file `count` times over one connection. Returns Mbit/s. */
function download(who: Contender, count: number): number {
  const url = `http://${who.address}:${who.port}/50m?[1-${count}]`;
  const options = ["-sSf", "--fail-early", "-o", "/dev/null", "-w", "%{time_total} "];
  const times = runClient(who, ["curl", ...options, url]).split(" ");
  return (8 * DOWNLOAD_MB * count) / times.reduce((sum, seconds) => sum + Number(seconds), 0);
}

const upload = ({ host = "a", address, port }: Contender, limit: Parameters<typeof iperf>[4]) =>
  iperf(host, CLIENT_UID, address, port, limit);

export async function downloadCase(lab: Lab, pace: Pace): Promise<Row[]> {
  const turn = counted(1, (who, count) => {
    const [speed, micros] = withCpu(who, () => download(who, count));
    return { [CPU]: micros / 1_000 / (count * DOWNLOAD_MB), [SPEED]: speed };
  });
  const series = await alternate(await contendersOf(lab, NGINX, pace), pace, turn);
  return compare("HTTP download", series, { measure: CPU, must: 0.8, goal: 0.55 });
}

export async function iperfCase(lab: Lab, pace: Pace): Promise<Row[]> {
  const turn = counted(100, (who, megabytes) => {
    const [sent, micros] = withCpu(who, () => upload(who, { bytes: megabytes * 1e6 }));
    return { [CPU]: (micros * 1_000) / sent.bytes, [SPEED]: sent.bitsPerSecond / 1e6 };
  });
  const series = await alternate(await contendersOf(lab, IPERF, pace), pace, turn);
  return compare("TCP upload (iperf3)", series, { measure: CPU, must: 1, goal: 0.75 });
}

/** Each transfer opens a new connection, and returns Mbit/s. */
const TRANSFERS = {
  HTTP: { app: NGINX, run: (who: Contender) => download(who, 1) },
  TCP: { app: IPERF, run: (who: Contender) => upload(who, { seconds: 2 }).bitsPerSecond / 1e6 },
  gRPC: {
    app: GRPC,
    async run(who: Contender, lab: Lab) {
      const args = ["get", `${who.address}:${who.port}`, `${DOWNLOAD_BYTES}`];
      return (8 * DOWNLOAD_MB) / Number(runClient(who, [...(await grpcProgram(lab)), ...args]));
    },
  },
};

/** The size of a transfer is independent of the pace, because slow start is a part of its time. */
export async function longLinkCase(
  lab: Lab,
  pace: Pace,
  protocol: keyof typeof TRANSFERS,
): Promise<Row[]> {
  const { app, run } = TRANSFERS[protocol];
  const contenders = [await throughMesh(lab, app, lab.mesh), await direct(lab, app)];
  await lab.once("delay", () => impair(lab.mesh.site, { roundTripMs: 40, lossPercent: 0 }));
  const series = await alternate(contenders, { ...pace, warmUpSeconds: 0 }, async (who) => ({
    [SPEED]: await run(who, lab),
  }));
  const target = { measure: SPEED, must: 0.85, goal: 1, isMoreBetter: true };
  return compare(`${protocol} transfer over 40 ms`, series, target);
}
