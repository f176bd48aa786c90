// A TCP client for a forwarded port. Its last line is `end`, `reset` or another error, and the time.
//   PORT say TEXT       half-closes after the text, and prints the reply
//   PORT reply TEXT     sends the text after the server's greeting
//   PORT echo BYTES     checks the echo of random bytes
//   PORT hold           prints `open` after one echo, and waits
//   PORT abort          resets the connection after one byte
import { createHash, randomBytes } from "node:crypto";
import { connect } from "node:net";

const [port, verb, argument = ""] = process.argv.slice(2);
const socket = connect({ host: "127.0.0.1", port: Number(port), allowHalfOpen: true });
const finish = (how: string): void => {
  console.log(`${how} ${Date.now()}`);
  process.exit(0);
};
socket.on("error", ({ code }: NodeJS.ErrnoException) =>
  finish(code === "ECONNRESET" || code === "EPIPE" ? "reset" : `${code}`),
);
if (verb === "echo") {
  const sent = randomBytes(Number(argument));
  const hash = createHash("sha256");
  socket.on("data", (bytes) => hash.update(bytes)).end(sent);
  const isSame = () => hash.digest().equals(createHash("sha256").update(sent).digest());
  socket.on("end", () => finish(isSame() ? "end" : "different"));
} else {
  socket.on("end", () => finish("end"));
  if (verb === "say") socket.end(argument).pipe(process.stdout, { end: false });
  // Node can report a reset as an end if it arrives together with data.
  else if (verb === "reply") socket.once("data", () => socket.end(argument));
  else socket.write("\0");
  if (verb === "hold") socket.once("data", () => console.log("open"));
  if (verb === "abort")
    setTimeout(() => socket.resetAndDestroy().on("close", () => finish("reset")), 300);
}
