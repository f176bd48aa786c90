// An open-loop benchmark client, run inside a host. It sends each request on a new connection at a
// fixed rate, regardless of earlier results.
//   bun caller.ts ADDRESS PORT PER_SECOND SECONDS
// Prints "answered N failed N p99 MS", and the first failure's reason.
import { connect } from "node:net";

const [address = "", port = "", perSecond = "", seconds = ""] = process.argv.slice(2);
const REQUEST = "GET /100 HTTP/1.1\r\nhost: bench\r\nconnection: close\r\n\r\n";
const TIMEOUT_MS = 10_000;

const took: number[] = [];
const failures: string[] = [];

function call(): Promise<void> {
  return new Promise((resolve) => {
    const startMs = performance.now();
    let text = "";
    const socket = connect(Number(port), address, () => socket.write(REQUEST));
    socket.setTimeout(TIMEOUT_MS, () => socket.destroy(new Error("no response")));
    socket.on("data", (data: Buffer) => {
      text += data.toString("latin1");
    });
    socket.on("error", (error) => {
      failures.push(error.message);
      resolve();
    });
    socket.on("end", () => {
      if (text.startsWith("HTTP/1.1 200")) took.push(performance.now() - startMs);
      else failures.push(`ended after ${text.length} bytes`);
      resolve();
    });
  });
}

const startMs = performance.now();
const calls: Promise<void>[] = [];
const wanted = Number(perSecond) * Number(seconds);
while (calls.length < wanted) {
  const due = Math.min(wanted, ((performance.now() - startMs) / 1_000) * Number(perSecond));
  while (calls.length < due) calls.push(call());
  await new Promise((resolve) => setTimeout(resolve, 1));
}
await Promise.all(calls);
took.sort((a, b) => a - b);
const p99 = took[Math.floor(took.length * 0.99)]?.toFixed(1);
console.log(`answered ${took.length} failed ${failures.length} p99 ${p99} ${failures[0] ?? ""}`);
process.exit(0);
