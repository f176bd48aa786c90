// Measures one data thread's memory for an idle plaintext connection, with the real data path on
// real sockets. A client in its own process sends one request on each connection and then stays
// silent. `bun test/bench/micro/idle-cost.ts [CONNECTIONS]` prints anonymous memory and live heap
// in bytes a connection, once the thread is warm.

import { heapStats } from "bun:jsc";
import { type ChildProcess, spawn } from "node:child_process";
import { once } from "node:events";
import { fileURLToPath } from "node:url";
import { Loop } from "#agent/os/loop/loop.ts";
import { collectGarbage } from "#agent/os/sys/memory.ts";
import { memoryOf } from "#test/bench/measure.ts";
import { endpoint, VIP } from "#test/support/mesh/mesh-fixture.ts";
import { realPlane } from "#test/support/mesh/real-proxy.ts";

const CONNECTIONS = Number(process.argv[2] ?? 5_000);
/**
 * A smaller run comes first, so that the memory of JIT warm-up is not attributed to the
 * connections.
 */
const WARM_UP = 1_000;
/** An idle loop collects garbage 2 s after its last event. */
const SETTLE_MS = 4_000;
const ANSWER = "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok";
const APP = `require("node:net").createServer((socket) => {
  socket.on("data", () => socket.write(${JSON.stringify(ANSWER)})).on("error", () => {});
}).listen(0, "127.0.0.1", function () { console.log(this.address().port); });`;

const firstLine = async (child: ChildProcess): Promise<string> => {
  if (child.stdout === null) throw new Error("the child has no output");
  const [line] = await once(child.stdout, "data");
  return String(line);
};
const settle = (): Promise<void> => new Promise((resolve) => setTimeout(resolve, SETTLE_MS));

function startPlane(loop: Loop, appPort: number): number {
  const app = endpoint(0, { mesh: undefined, address: "127.0.0.1", port: appPort });
  const { listen } = realPlane(loop, "client", { endpoints: [app] }, (error) => {
    throw error;
  });
  return listen("outbound", { address: VIP, port: 80 });
}

function weigh(): { heap: number; anonymous: number } {
  collectGarbage();
  return { heap: heapStats().heapSize, anonymous: memoryOf(process.pid).anonymous };
}

async function hold(port: number, count: number): Promise<string> {
  const before = weigh();
  const script = fileURLToPath(new URL("../programs/hold.ts", import.meta.url));
  const client = spawn(process.execPath, [script, "127.0.0.1", `${port}`, `${count}`]);
  await firstLine(client);
  await settle();
  const after = weigh();
  const heap = (after.heap - before.heap) / count;
  const anonymous = ((after.anonymous - before.anonymous) * 1024 * 1024) / count;
  client.kill("SIGKILL");
  await settle();
  return `${count} connections: ${anonymous.toFixed(0)} bytes anonymous each, ${heap.toFixed(0)} of live heap`;
}

const app = spawn(process.execPath, ["-e", APP]);
const loop = new Loop();
loop.onIdle = collectGarbage;
const port = startPlane(loop, Number(await firstLine(app)));
await loop.start();
await settle();
console.log(`${await hold(port, WARM_UP)} (cold)`);
console.log(await hold(port, CONNECTIONS));
app.kill("SIGKILL");
process.exit(0);
