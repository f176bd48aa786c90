// `serve PORT` echoes datagrams. `ADDRESS PORT SECONDS` keeps 50 in flight, and prints the replies
// per second.
export {};

const IN_FLIGHT = 50;
const [hostname = "", port, seconds] = process.argv.slice(2);

if (hostname === "serve") {
  await Bun.udpSocket({
    port: Number(port),
    socket: { data: (socket, data, from, address) => void socket.send(data, from, address) },
  });
} else {
  let replies = 0;
  const datagram = new Uint8Array(64);
  const client: Bun.udp.ConnectedSocket<"buffer"> = await Bun.udpSocket({
    connect: { hostname, port: Number(port) },
    socket: {
      data() {
        replies++;
        client.send(datagram);
        const elapsedMs = performance.now() - startMs;
        if (elapsedMs < Number(seconds) * 1_000) return;
        console.log((replies * 1_000) / elapsedMs);
        process.exit(0);
      },
    },
  });
  const startMs = performance.now();
  for (let i = 0; i < IN_FLIGHT; i++) client.send(datagram);
}
