// Both ends of stalled-readers.test.ts. Each byte depends on its offset, so a reader detects any that
// is lost or doubled.
//   serve PORT              sends without end to each client, once that has sent a byte
//   stall HOST PORT COUNT   connects, and reads only after SIGUSR2. Prints the outcome as JSON.
import { once } from "node:events";
import { connect, createServer, type Socket } from "node:net";
import { setTimeout as sleep } from "node:timers/promises";

const PERIOD = 251;
const PATTERN = Buffer.from(Array.from({ length: 1_024 * PERIOD }, (_, at) => at % PERIOD));
/** More than the agents and kernels hold for most connections. */
const READ_BYTES = 300_000;

function serve(socket: Socket): void {
  const send = (error?: Error | null): void => void (error ?? socket.write(PATTERN, send));
  socket.once("data", () => send()).on("error", () => socket.destroy());
}

async function open(host: string, port: number): Promise<Socket> {
  const socket = connect({ host, port }).pause();
  await once(socket, "connect");
  return socket.on("error", () => socket.destroy());
}

async function readsIntact(socket: Socket): Promise<boolean> {
  let offset = 0;
  for await (const chunk of socket as AsyncIterable<Buffer>) {
    const at = offset % PERIOD;
    if (!chunk.equals(PATTERN.subarray(at, at + chunk.length))) return false;
    offset += chunk.length;
    if (offset >= READ_BYTES) return true;
  }
  return false;
}

async function stall(host: string, port: number, count: number): Promise<void> {
  const keepsRunning = setTimeout(() => process.exit(1), 600_000);
  const sockets: Socket[] = [];
  while (sockets.length < count)
    sockets.push(...(await Promise.all(Array.from({ length: 100 }, () => open(host, port)))));
  // All connections have their full windows when the data starts, which is the worst case.
  for (const socket of sockets) socket.write("x");
  console.log("stalled");
  await once(process, "SIGUSR2");
  const reads: Promise<boolean>[] = [];
  while (sockets.length > 0) {
    const batch = sockets.splice(0, 100).map((socket) => readsIntact(socket).catch(() => false));
    reads.push(...batch);
    // A kernel that lacks TCP memory drops segments, and then retransmits only every two minutes.
    await Promise.race([Promise.all(batch), sleep(1_000)]);
  }
  const intact = (await Promise.all(reads)).filter(Boolean).length;
  console.log(JSON.stringify({ intact }));
  clearTimeout(keepsRunning);
}

const [mode, first = "", port, count] = process.argv.slice(2);
if (mode === "serve") createServer(serve).listen({ port: Number(first), backlog: 4_096 });
else await stall(first, Number(port), Number(count));
