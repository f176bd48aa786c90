// A benchmark client: `bun new-ports.ts ADDRESS PORT AT_ONCE SECONDS`. It sends each datagram from a
// new socket, as a resolver does, and prints the number of replies.
import { udpSocket } from "bun";

const [address = "", port = "", atOnce = "", seconds = ""] = process.argv.slice(2);
const untilMs = performance.now() + Number(seconds) * 1_000;
const REPLY_WAIT_MS = 200;
let replies = 0;

async function sendRepeatedly(): Promise<void> {
  while (performance.now() < untilMs) {
    const { promise: isAnswered, resolve } = Promise.withResolvers<boolean>();
    const socket = await udpSocket({ socket: { data: () => resolve(true), error() {} } });
    const timer = setTimeout(resolve, REPLY_WAIT_MS, false);
    socket.send("a datagram", Number(port), address);
    if (await isAnswered) replies++;
    clearTimeout(timer);
    socket.close();
  }
}

await Promise.all(Array.from({ length: Number(atOnce) }, sendRepeatedly));
console.log(replies);
