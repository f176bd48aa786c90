// `bun stream-client.ts ADDRESS PORT SECONDS` opens bidirectional gRPC streams. Each sends its next
// message after the echo of the last. Prints the number of echoes.
import { once } from "node:events";
import { type ClientHttp2Session, connect } from "node:http2";

const CONNECTIONS = 4;
const STREAMS_PER_CONNECTION = 8;
const MESSAGE = Buffer.concat([Uint8Array.of(0, 0, 0, 0, 200), Buffer.alloc(200, "x")]);

const [address, port, seconds] = process.argv.slice(2);
const deadlineMs = performance.now() + Number(seconds) * 1_000;
let echoes = 0;

async function runStream(session: ClientHttp2Session): Promise<void> {
  const stream = session.request({
    ":method": "POST",
    ":path": "/bench.Chat/Echo",
    "content-type": "application/grpc",
    te: "trailers",
  });
  let receivedBytes = 0;
  stream.on("data", (bytes) => {
    receivedBytes += bytes.length;
    if (receivedBytes % MESSAGE.length > 0) return;
    echoes++;
    if (performance.now() < deadlineMs) stream.write(MESSAGE);
    else stream.end();
  });
  stream.write(MESSAGE);
  const [trailers] = await Promise.race([once(stream, "trailers"), once(stream, "close")]);
  if (trailers?.["grpc-status"] !== "0") throw new Error("a stream failed");
}

const sessions = Array.from({ length: CONNECTIONS }, () => connect(`http://${address}:${port}`));
await Promise.all(
  sessions.flatMap((session) =>
    Array.from({ length: STREAMS_PER_CONNECTION }, () => runStream(session)),
  ),
);
console.log(`${echoes}`);
process.exit(0);
