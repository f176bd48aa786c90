// Clients of TCP, WebSockets and bidirectional gRPC streams.
import http2 from "node:http2";
import type { Duplex } from "node:stream";
import type { Call } from "#test/simulation/world/calls.ts";
import { http, type Socket } from "#test/simulation/world/runtime/net.ts";
import {
  type Channel,
  collect,
  connect,
  ignore,
  pauseReading,
  reasonOf,
  type Target,
  writeRequest,
} from "./channel.ts";
import { connectHttp2, http2HeadersOf } from "./http-client.ts";

/** The example of RFC 6455, section 1.3. No agent reads the frames, so the messages have none. */
export const WEBSOCKET = {
  key: "dGhlIHNhbXBsZSBub25jZQ==",
  accept: "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=",
};
const EOF = "EOF";

export class StreamChannel implements Channel {
  readonly #target: Target;
  #connection: Socket | http2.ClientHttp2Session | undefined;
  #stream: Duplex | undefined;
  #input: Buffer[] = [];
  #end: string | undefined;
  #expectsEof = false;
  #check = ignore;

  constructor(target: Target) {
    this.#target = target;
  }

  close(): void {
    this.#connection?.destroy();
  }

  send(...[call, done]: Parameters<Channel["send"]>): void {
    this.#expectsEof = call.behavior === "half-close" || call.behavior === "app-closes";
    this.#check = () => {
      const isWhole = this.#input.reduce((sum, one) => sum + one.length, 0) >= call.bytes;
      if (this.#expectsEof ? this.#end === EOF && call.servedBy.length > 0 : isWhole)
        done(Buffer.concat(this.#input.splice(0)));
      else if (this.#end !== undefined) done(this.#end);
    };
    if (this.#end !== undefined) done(this.#end);
    else if (this.#stream !== undefined) this.#write(call, this.#stream);
    else if (call.flow.client.protocol === "grpc") this.#openGrpc(call);
    else this.#openSocket(call);
  }

  #openSocket(call: Call): void {
    const socket = connect(this.#target).on("error", this.#onError);
    this.#connection = socket;
    const start = () =>
      this.#start(
        call,
        socket.on("end", () => this.#onEnd(EOF)),
      );
    if (call.flow.client.protocol === "tcp") {
      start();
      return;
    }
    const headers = {
      host: this.#target.authority,
      connection: "upgrade",
      upgrade: "websocket",
      "sec-websocket-version": "13",
      "sec-websocket-key": WEBSOCKET.key,
      "x-call": call.id,
    };
    http
      .request({ headers, createConnection: () => socket })
      .on("error", this.#onError)
      .on("upgrade", start)
      .on("response", (response) =>
        collect(response.on("error", this.#onError), (body) =>
          this.#onEnd(`${response.statusCode} ${body.toString("utf8", 0, 120).trim()}`),
        ),
      )
      .end();
  }

  #openGrpc(call: Call): void {
    this.#connection = connectHttp2(this.#target);
    const stream = this.#connection.request(http2HeadersOf(this.#target, call));
    const fields: http2.IncomingHttpHeaders = {};
    const onEnd = (): void => {
      const status = fields["grpc-status"];
      this.#onEnd(status === "0" ? EOF : `grpc-status ${status} ${fields["grpc-message"]}`);
    };
    for (const event of ["response", "trailers"])
      stream.on(event, (headers) => Object.assign(fields, headers));
    stream.on("error", (error) => Object.assign(fields, { "grpc-message": reasonOf(error) }));
    stream.on("end", () => fields[":status"] && onEnd());
    stream.on("close", () => {
      if (stream.rstCode !== http2.constants.NGHTTP2_REFUSED_STREAM) onEnd();
      else if (call.flow.closedMs === undefined) this.#openGrpc(call);
    });
    this.#start(call, stream);
  }

  #start(call: Call, stream: Duplex): void {
    this.#stream = stream.on("data", (chunk) => {
      this.#input.push(chunk);
      this.#check();
    });
    this.#write(call, stream);
  }

  #write(call: Call, stream: Duplex): void {
    if (call.behavior === "slow-client") pauseReading(stream, call);
    writeRequest(call, {
      stream,
      finish: (bytes) => (call.behavior === "half-close" ? stream.end(bytes) : stream.write(bytes)),
      abort: () => {
        this.#onEnd("aborted");
        reset(stream);
      },
    });
  }

  readonly #onError = (error: Error): void => this.#onEnd(reasonOf(error));

  #onEnd(end: string): void {
    const { flow, log } = this.#target;
    this.#end ??= end;
    if (this.#end === EOF && !this.#expectsEof && flow.closedMs === undefined && flow.last)
      log.corrupted(
        flow.last,
        "was followed by a clean end at the client, which the app never sent",
      );
    this.#check();
  }
}

export function reset(stream: Duplex | Socket): void {
  if ("resetAndDestroy" in stream) stream.resetAndDestroy();
  else stream.destroy(new Error("aborted"));
}
