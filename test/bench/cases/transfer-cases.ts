// Bulk transfers through an mTLS pair: their CPU on a local link, and their throughput over a round
// trip of 40 ms.

import { contendersOf, direct, IPERF, NGINX, runClient, throughMeshes } from "#test/bench/apps.ts";
import { impair } from "#test/bench/hosts.ts";
import type { Lab } from "#test/bench/lab.ts";
import { iperf } from "#test/bench/measure.ts";
import { CLIENT_UID } from "#test/bench/mesh.ts";
import { DOWNLOAD_BYTES } from "#test/bench/peers.ts";
import type { Row } from "#test/bench/table.ts";
import {
  alternate,
  type Contender,
  clientHost,
  compare,
  counted,
  type Pace,
  withCpu,
} from "#test/bench/turns.ts";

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

type Direction = NonNullable<Parameters<typeof iperf>[5]>;

const transfer = (who: Contender, limit: Parameters<typeof iperf>[4], direction?: Direction) =>
  iperf(clientHost(who), CLIENT_UID, who.address, who.port, limit, direction);

export async function downloadCase(lab: Lab, pace: Pace): Promise<Row[]> {
  const turn = counted(1, (who, count) => {
    const [speed, micros] = withCpu(who, () => download(who, count));
    return { [CPU]: micros / 1_000 / (count * DOWNLOAD_MB), [SPEED]: speed };
  });
  const series = await alternate(await contendersOf(lab, NGINX), pace, turn);
  return compare("HTTP download", series);
}

export async function iperfCase(lab: Lab, pace: Pace, direction: Direction): Promise<Row[]> {
  const turn = counted(100, (who, megabytes) => {
    const [sent, micros] = withCpu(who, () => transfer(who, { bytes: megabytes * 1e6 }, direction));
    return { [CPU]: (micros * 1_000) / sent.bytes, [SPEED]: sent.bitsPerSecond / 1e6 };
  });
  const series = await alternate(await contendersOf(lab, IPERF), pace, turn);
  return compare(`TCP ${direction}`, series);
}

/** Each transfer opens a new connection, and returns Mbit/s. */
const TRANSFERS = {
  HTTP: { app: NGINX, run: (who: Contender) => download(who, 1) },
  TCP: { app: IPERF, run: (who: Contender) => transfer(who, { seconds: 2 }).bitsPerSecond / 1e6 },
};

/** The size of a transfer is independent of the pace, because slow start is a part of its time. */
export async function longLinkCase(
  lab: Lab,
  pace: Pace,
  protocol: keyof typeof TRANSFERS,
): Promise<Row[]> {
  const { app, run } = TRANSFERS[protocol];
  const contenders = [...(await throughMeshes(lab, app)), await direct(lab, app)];
  for (const { site } of lab.meshes) await impair(site, { roundTripMs: 40, lossPercent: 0 });
  const series = await alternate(contenders, { ...pace, warmUpSeconds: 0 }, (who) => ({
    [SPEED]: run(who),
  }));
  return compare(`${protocol} transfer over 40 ms`, series);
}
