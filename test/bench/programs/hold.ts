// A benchmark client, run inside host a: `bun hold.ts ADDRESS PORT COUNT`. It opens connections,
// sends one request on each, and keeps them idle until it is killed. It prints "holding COUNT" when
// all responses have arrived. It exits if a connection closes.
import { connect } from "node:net";

const [address = "", port = "", count = ""] = process.argv.slice(2);
const AT_ONCE = 50;
const REQUEST = "GET /100 HTTP/1.1\r\nhost: bench\r\n\r\n";

function openOne(): Promise<void> {
  return new Promise((resolve, reject) => {
    const socket = connect(Number(port), address, () => socket.write(REQUEST));
    socket.once("data", (data: Buffer) =>
      data.toString("latin1").startsWith("HTTP/1.1 200") ? resolve() : reject(new Error(`${data}`)),
    );
    socket.once("error", reject);
    socket.once("close", () => process.exit(1));
  });
}

let left = Number(count);
const openSome = async (): Promise<void> => {
  while (left-- > 0) await openOne();
};
await Promise.all(Array.from({ length: AT_ONCE }, openSome));
console.log(`holding ${count}`);
