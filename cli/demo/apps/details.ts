// Demo app that serves a book's details. `?wait=50` delays the response by 25 to 75 ms, like a busy
// database.
import { createServer } from "node:http";

createServer((request, response) => {
  const id = /^\/details\/([0-9]+)$/.exec((request.url ?? "").split("?")[0] ?? "")?.[1];
  const isHealth = request.url === "/health";
  const body = JSON.stringify(
    id === undefined
      ? { status: isHealth ? "details is healthy" : "no such path" }
      : {
          id: Number(id),
          author: "William Shakespeare",
          year: 1595,
          type: "paperback",
          pages: 200,
          publisher: "PublisherA",
          language: "English",
          "ISBN-10": "1234567890",
        },
  );
  const respond = (): void => {
    response.writeHead(id === undefined && !isHealth ? 404 : 200, {
      "content-type": "application/json",
      "content-length": Buffer.byteLength(body),
    });
    response.end(body);
  };
  const waitMs = Number(/[?&]wait=([0-9]{1,4})/.exec(request.url ?? "")?.[1] ?? 0);
  if (waitMs === 0) respond();
  else setTimeout(respond, waitMs * (0.5 + Math.random()));
}).listen({ host: process.env["LISTEN_ADDRESS"], port: Number(process.env["PORT"] ?? 9080) }, () =>
  console.log("ready"),
);
