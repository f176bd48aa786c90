// An echo client for test/e2e/lifecycle/moved-connections.test.ts, run under Node. It holds idle
// connections, streams up to 13 MB/s through each busy one, and checks every byte. It prints
// `ready`, runs until the file `stop` exists, and prints its outcome as JSON.
import { createHash, randomBytes } from "node:crypto";
import { existsSync } from "node:fs";
import { connect, type Socket } from "node:net";

export interface HoldJob {
  readonly host: string;
  readonly port: number;
  readonly quiet: number;
  readonly busy: number;
  readonly stop: string;
}

/** The size is prime, so that a lost or duplicated block cannot look like the next one. */
const BLOCK = randomBytes(65_521);
const job = JSON.parse(process.argv[2] ?? "") as HoldJob;
const failures: string[] = [];

/** Resolves when a first byte has come back. */
function open(): Promise<Socket> {
  const socket = connect({ host: job.host, port: job.port, allowHalfOpen: true });
  socket.on("error", (error) => failures.push(error.message)).write("x");
  return new Promise((resolve) => socket.once("data", () => resolve(socket)));
}

function check(socket: Socket, isBusy: boolean): () => Promise<number> {
  const [sent, received] = [createHash("md5"), createHash("md5")];
  let [bytes, isOver] = [0, !isBusy];
  const send = (piece: Buffer): boolean => {
    sent.update(piece);
    return socket.write(piece);
  };
  const more = (): void => {
    if (!isOver && send(BLOCK)) setTimeout(more, 5);
  };
  socket.on("drain", more).on("data", (piece: Buffer) => {
    received.update(piece);
    bytes += piece.length;
  });
  const closed = new Promise((resolve) => socket.once("close", resolve));
  more();
  return async () => {
    isOver = true;
    send(randomBytes(9));
    socket.end();
    await closed;
    if (sent.digest("hex") !== received.digest("hex")) failures.push("other bytes came back");
    return bytes;
  };
}

const quiet: Socket[] = [];
while (quiet.length < job.quiet)
  quiet.push(
    ...(await Promise.all(Array.from({ length: Math.min(50, job.quiet - quiet.length) }, open))),
  );
const ends = quiet.map((socket) => check(socket, false));
for (let at = 0; at < job.busy; at++) ends.push(check(await open(), true));
console.log("ready");
while (!existsSync(job.stop)) await new Promise((resolve) => setTimeout(resolve, 100));
const bytes = (await Promise.all(ends.map((end) => end()))).reduce((sum, one) => sum + one, 0);
console.log(JSON.stringify({ failures: [...new Set(failures)], isBusy: bytes > 1_000_000 }));
