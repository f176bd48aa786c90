// A worker that measures how long `/healthz` waits, in the CPU time of the server's main thread. It
// sends a request only while that thread is busy, so that an idle server gets no extra work. Each
// message from the parent returns the longest wait since the previous one, in milliseconds.
import { readFileSync } from "node:fs";
import { Agent, get } from "node:https";
import { setTimeout } from "node:timers/promises";
import { parentPort, workerData } from "node:worker_threads";

const { pid, url, localAddress } = workerData as { pid: number; url: string; localAddress: string };
/** Also keeps the requests within the server's rate limit. */
const BUSY_MS = 20;
const POLL_MS = 5;

const agent = new Agent({ keepAlive: true, localAddress, rejectUnauthorized: false });
const cpuMs = (): number =>
  Number.parseInt(readFileSync(`/proc/${pid}/schedstat`, "latin1"), 10) / 1e6;
/** A failed request is repeated, because the server closes idle connections. */
const isServed = () =>
  new Promise<boolean>((resolve) => {
    get(`${url}/healthz`, { agent }, (response) =>
      response.resume().on("end", () => resolve(true)),
    ).on("error", () => resolve(false));
  });

let isAsked = false;
parentPort?.on("message", () => {
  isAsked = true;
});
for (let [servedMs, longestMs] = [cpuMs(), 0]; ; await setTimeout(POLL_MS)) {
  const isLast = isAsked;
  if (cpuMs() - servedMs >= BUSY_MS) {
    while (!(await isServed()));
    // The thread may have been blocked since the previous response.
    longestMs = Math.max(longestMs, cpuMs() - servedMs);
    servedMs = cpuMs();
  }
  if (!isLast) continue;
  parentPort?.postMessage(longestMs);
  [isAsked, longestMs] = [false, 0];
}
