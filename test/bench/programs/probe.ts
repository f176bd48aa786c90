// A benchmark client, run inside host a: `bun probe.ts ADDRESS PORT`. It prints "trying", and
// retries a request at once until it gets 200. It then prints the wall-clock time in milliseconds.
import { connect } from "node:net";

const [address = "", port = ""] = process.argv.slice(2);
const REQUEST = "GET /100 HTTP/1.1\r\nhost: bench\r\n\r\n";
const AGAIN_MS = 1;

function tryOnce(): Promise<boolean> {
  return new Promise((resolve) => {
    const socket = connect(Number(port), address, () => socket.write(REQUEST));
    socket.once("data", (data: Buffer) => {
      socket.destroy();
      resolve(data.toString("latin1").startsWith("HTTP/1.1 200"));
    });
    socket.once("error", () => resolve(false));
    socket.once("end", () => resolve(false));
  });
}

console.log("trying");
while (!(await tryOnce())) await new Promise((resolve) => setTimeout(resolve, AGAIN_MS));
console.log(`answered ${performance.timeOrigin + performance.now()}`);
process.exit(0);
