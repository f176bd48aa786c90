// The clients' side of each protocol. Drivers reconnect and retry silently, so these use the wire
// protocols directly. Each call checks the content of its response.
import { createSocket } from "node:dgram";
import { once } from "node:events";
import http from "node:http";
import { connect as connectHttp2 } from "node:http2";
import https from "node:https";
import { connect } from "node:net";
import { text } from "node:stream/consumers";

export interface Connection {
  call(): Promise<void>;
  close(): void;
}
export type Connect = (address: string) => Connection;

/** A failure that leaves the connection usable. */
export class WrongResponse extends Error {}

const REDIRECTS_MAX = 5;

function check(response: string, expected: RegExp): void {
  if (!expected.test(response)) throw new WrongResponse(response.trim().slice(0, 80));
}

/** Follows redirects within the site. NODE_EXTRA_CA_CERTS names the CA. */
export const page =
  (start: string, expected: string, headers: Record<string, string> = {}): Connect =>
  (address) => {
    const plain = new http.Agent({ keepAlive: true });
    const secure = new https.Agent({ keepAlive: true });
    async function get(url: URL, redirects: number): Promise<void> {
      const options = {
        host: address,
        port: url.port || undefined,
        path: url.pathname,
        headers: { ...headers, host: url.host },
      };
      const response = await new Promise<http.IncomingMessage>((resolve, reject) => {
        const request =
          url.protocol === "https:"
            ? https.get({ ...options, agent: secure, servername: url.hostname }, resolve)
            : http.get({ ...options, agent: plain }, resolve);
        request.on("error", reject);
      });
      const body = await text(response);
      const { location } = response.headers;
      if (location !== undefined && redirects < REDIRECTS_MAX)
        return get(new URL(location, url), redirects + 1);
      check(`${response.statusCode} ${body}`, new RegExp(`^200 ${expected}$`));
    }
    return {
      call: () => get(new URL(start), 0),
      close() {
        plain.destroy();
        secure.destroy();
      },
    };
  };

export const grpc =
  (authority: string, port: number): Connect =>
  (address) => {
    const session = connectHttp2(`http://${address}:${port}`);
    session.on("error", () => session.destroy());
    return {
      async call() {
        const stream = session.request({
          ":method": "POST",
          ":authority": `${authority}:${port}`,
          ":path": "/shop.Stock/Count",
          "content-type": "application/grpc",
          te: "trailers",
        });
        let status: unknown;
        let body = "";
        for (const event of ["response", "trailers"])
          stream.on(event, (fields) => {
            status = fields["grpc-status"];
          });
        stream.on("data", (chunk) => {
          body += chunk;
        });
        await once(stream.end("\0\0\0\0\x06\n\x04bolt"), "close");
        check(`grpc-status ${status} ${body.slice(7)}`, /^grpc-status 0 bolt$/);
      },
      close: () => session.destroy(),
    };
  };

export const udp =
  (port: number): Connect =>
  (address) => {
    const socket = createSocket("udp4").on("error", console.error);
    return {
      async call() {
        socket.send("time", port, address);
        check(`${(await once(socket, "message"))[0]}`, /^clock time$/);
      },
      close: () => void socket.close(),
    };
  };

/** Sends `startup` once, and then `request` for each call. Each response ends with `terminator`. */
const tcp =
  (
    port: number,
    request: string,
    expected: RegExp,
    terminator: string,
    startup?: string,
  ): Connect =>
  (address) => {
    const socket = connect({ host: address, port, noDelay: true }).setEncoding("latin1");
    socket.on("error", () => socket.destroy());
    const chunks = socket[Symbol.asyncIterator]();
    let started: Promise<string> | undefined;
    async function exchange(message: string): Promise<string> {
      socket.write(message, "latin1");
      let response = "";
      while (!response.endsWith(terminator)) {
        const { done, value } = await chunks.next();
        if (done) throw new Error("connection closed");
        response += value;
      }
      return response;
    }
    return {
      async call() {
        if (startup !== undefined) started ??= exchange(startup);
        await started;
        check(await exchange(request), expected);
      },
      close: () => void socket.destroy(),
    };
  };

export const redis = (port: number): Connect => tcp(port, "INCR visits\r\n", /^:\d+\r\n$/, "\r\n");

export const ledgerWrite = (port: number): Connect => tcp(port, "write\n", /^primary\n$/, "\n");

const withLength = (body: string): string => `\0\0\0${String.fromCharCode(body.length + 4)}${body}`;

/** PostgreSQL's protocol 3.0: StartupMessage and Query, each until ReadyForQuery. The result must be 12321. */
export const postgresQuery = (sql: string): Connect =>
  tcp(
    5432,
    `Q${withLength(`${sql}\0`)}`,
    /12321/,
    `Z${withLength("I")}`,
    withLength("\0\x03\0\0user\0postgres\0\0"),
  );
export const postgres = postgresQuery("select 111 * 111");
