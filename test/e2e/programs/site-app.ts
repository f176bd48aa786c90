// `bun site-app.ts PORT...` is the app of docs/tasks/from-nginx.md. It describes each request as JSON.
import { createServer } from "node:http";

const failedOnce = new Set<string>();

for (const port of process.argv.slice(2).map(Number))
  createServer((request, response) => {
    const { url = "", headers } = request;
    let bytes = 0;
    request.on("data", (chunk: Buffer) => {
      bytes += chunk.length;
    });
    request.on("end", () => {
      if (url === "/silent") return;
      if (url === "/crash") return void request.socket.destroy();
      const fails = url.startsWith("/flaky") && !failedOnce.has(url);
      if (fails) failedOnce.add(url);
      response.writeHead(fails ? 503 : 200, {
        "content-type": "application/json",
        "x-powered-by": "app",
      });
      response.end(JSON.stringify({ port, url, headers, bytes }).padEnd(2_000));
    });
  })
    .on("upgrade", (_, socket) =>
      socket.end("HTTP/1.1 101 OK\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\n"),
    )
    .listen(port, () => console.log(`listening on ${port}`));
