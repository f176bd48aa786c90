// `bun dns.ts serve ADDRESS PORT...` responds to every query with an empty answer.
// `bun dns.ts query ADDRESS PORT PER_SECOND SECONDS SOCKETS` sends queries for unique names, from each
// socket in turn. It prints the milliseconds of each, and `Infinity` for one that has failed.
// `bun dns.ts flood ADDRESS PORT 0 SECONDS SOCKETS` queries a mesh name without a pause, so that only
// the agent is busy. It prints the number of responses.
import { sleep, udpSocket } from "bun";

const [mode, address = "", ...numbers] = process.argv.slice(2);
const [port = 0, perSecond = 0, seconds = 0, socketCount = 16] = numbers.map(Number);
const RESPONSE_WAIT_MS = 500;
const HEADER = "\0\0\x01\0\0\x01\0\0\0\0\0\0";

async function serve(own: number): Promise<void> {
  await udpSocket({
    hostname: address,
    port: own,
    socket: {
      data(socket, query, fromPort, from) {
        query[2] = 0x81;
        socket.send(query, fromPort, from);
      },
      error() {},
    },
  });
}

async function query(): Promise<void> {
  const sentMs: number[] = [];
  const tookMs: number[] = [];
  const data = (_: unknown, response: Buffer): void => {
    const index = Number(response.toString("latin1", 13, 21));
    if ((response.readUint8(3) & 15) === 0)
      tookMs[index] = performance.now() - (sentMs[index] ?? Number.NaN);
  };
  const sockets = await Promise.all(
    Array.from({ length: socketCount }, () => udpSocket({ socket: { data, error() {} } })),
  );
  const message = Buffer.from(`${HEADER}\x0800000000\x04test\0\0\x01\0\x01`, "latin1");
  const startMs = performance.now();
  for (let ms = 0; ms < seconds * 1_000; ms = performance.now() - startMs) {
    while (sentMs.length < (ms * perSecond) / 1_000) {
      message.write(`${sentMs.length}`.padStart(8, "0"), 13, "latin1");
      sentMs.push(performance.now());
      sockets[sentMs.length % sockets.length]?.send(message, port, address);
    }
    await sleep(Math.max(1, 1_000 / perSecond));
  }
  for (let ms = 0; ms < RESPONSE_WAIT_MS && tookMs.length < sentMs.length; ms += 10)
    await sleep(10);
  console.log(sentMs.map((_, index) => tookMs[index] ?? Number.POSITIVE_INFINITY).join("\n"));
  for (const socket of sockets) socket.close();
}

async function flood(): Promise<void> {
  const message = Buffer.from(`${HEADER}\x03app\x04shop\x04mesh\0\0\x01\0\x01`, "latin1");
  const batch = Array.from({ length: 16 }, () => [message, port, address]).flat();
  let responses = 0;
  const handlers = { data: () => void responses++, error() {} };
  const sockets = await Promise.all(
    Array.from({ length: socketCount }, () => udpSocket({ socket: handlers })),
  );
  for (const untilMs = performance.now() + seconds * 1_000; performance.now() < untilMs; ) {
    for (const socket of sockets) socket.sendMany(batch);
    await new Promise(setImmediate);
  }
  console.log(responses);
  for (const socket of sockets) socket.close();
}

if (mode === "serve") await Promise.all(numbers.map(Number).map(serve));
else if (mode === "flood") await flood();
else await query();
