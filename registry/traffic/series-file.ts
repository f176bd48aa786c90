// Persists the time series across server restarts: one line of JSON, then each series' numbers in
// this machine's byte order.
import { existsSync, readFileSync } from "node:fs";
import * as z from "zod";
import type { Log } from "#agent/base/log.ts";
import { writeAtomicSync } from "#agent/io/atomic-file.ts";
import {
  PARTIAL_MAX,
  type SavedSeries,
  SERIES_BYTES,
  SERIES_MAX,
  SLOTS,
} from "./traffic-series.ts";

const FORMAT = 1;
const headShape = z.object({
  format: z.literal(FORMAT),
  sinceMs: z.number(),
  fullAtMs: z.number(),
  partial: z.array(z.number()).max(PARTIAL_MAX).default([]),
  stamps: z.array(z.number()).length(SLOTS),
  services: z.array(z.tuple([z.string(), z.number()])).max(SERIES_MAX),
});

/** Never throws, so that a full disk does not prevent shutdown. */
export function writeSeries(path: string, { mesh, services, ...rest }: SavedSeries, log: Log) {
  const busy = [...services].map(([host, { busyAtMs }]) => [host, busyAtMs]);
  const head = `${JSON.stringify({ format: FORMAT, ...rest, services: busy })}\n`;
  const numbers = [mesh, ...services.values()].map((one) => new Uint8Array(one.numbers.buffer));
  try {
    const bytes = Buffer.concat([Buffer.from(head), ...numbers]);
    writeAtomicSync(path, bytes, { fsync: "file" });
  } catch (cause) {
    log.warn("failed to save the time series; the dashboard will show a gap", {
      path,
      cause: `${cause}`,
    });
  }
}

/** Undefined: the file is missing, damaged or of another format. */
export function readSeries(path: string, log: Log): SavedSeries | undefined {
  if (!existsSync(path)) return undefined;
  try {
    const bytes = readFileSync(path);
    const start = bytes.indexOf("\n") + 1;
    const head = headShape.parse(JSON.parse(bytes.toString("utf8", 0, start)));
    if (bytes.length !== start + (head.services.length + 1) * SERIES_BYTES)
      throw new Error("the file has the wrong length");
    const seriesAt = (i: number, busyAtMs: number) => {
      const from = start + i * SERIES_BYTES;
      const copy = new Uint8Array(bytes.subarray(from, from + SERIES_BYTES));
      return { numbers: new Float32Array(copy.buffer), busyAtMs };
    };
    const services = new Map(head.services.map(([host, atMs], i) => [host, seriesAt(i + 1, atMs)]));
    return { ...head, mesh: seriesAt(0, 0), services };
  } catch (cause) {
    log.warn("failed to read the time series; starting empty", { path, cause: `${cause}` });
    return undefined;
  }
}
