// One client's connection to the Workload API. The client is attested anew for each call, and for
// each refresh of its streams.

import { bytesOf } from "#agent/base/bytes.ts";
import type { Result } from "#agent/base/result.ts";
import type { UnixStream } from "#agent/os/unix/unix-stream.ts";
import { GrpcCall, type GrpcFailure, type GrpcService } from "#agent/protocol/grpc-server.ts";
import type { RequestHead } from "#agent/protocol/http1/head.ts";
import { SETTING } from "#agent/protocol/http2/frames/frame.ts";
import { ServerConnection, type ServerEvents } from "#agent/protocol/http2/server-connection.ts";
import type { Http2Deps } from "#agent/protocol/http2/thread-state.ts";
import { METHODS, type Method, type MethodInput } from "./methods.ts";

const CALLS_MAX = 32;

interface ConnectionDeps {
  readonly http2: Http2Deps;
  readonly tenant: string;
  onCall(): void;
  authorize(): Result<MethodInput, GrpcFailure>;
  onClose(): void;
}

interface Request {
  readonly method: Method;
  readonly message: Uint8Array;
  sent?: Uint8Array;
}

export class ApiConnection implements GrpcService {
  readonly stream: UnixStream;
  readonly tenant: string;
  readonly #deps: ConnectionDeps;
  readonly #http2: ServerConnection;
  readonly #calls = new Map<GrpcCall, Request | undefined>();
  /** The calls of one read share an attestation. */
  #attested: Result<MethodInput, GrpcFailure> | undefined;
  #isRetiring = false;

  constructor(stream: UnixStream, deps: ConnectionDeps) {
    this.stream = stream;
    this.tenant = deps.tenant;
    this.#deps = deps;
    const events: ServerEvents = {
      onVirtualConnection: (vconn) => {
        if (this.#calls.size >= CALLS_MAX) return false;
        this.#calls.set(new GrpcCall(vconn, this), undefined);
        return true;
      },
      onActive: () => {},
      onOver: (left) => {
        if (left !== undefined) stream.write(left.rest, 0, left.rest.length);
        stream.close();
        deps.onClose();
      },
    };
    // The client must acknowledge these settings, which proves its pid.
    this.#http2 = new UnixServerConnection(deps.http2, events, stream, [
      [SETTING.maxConcurrentStreams, CALLS_MAX],
    ]);
  }

  checkHead(head: RequestHead): GrpcFailure | undefined {
    // The standard requires this header against server-side request forgery.
    return head.joined("workload.spiffe.io") === "true"
      ? undefined
      : {
          status: "INVALID_ARGUMENT",
          message: "the request lacks the metadata workload.spiffe.io: true",
        };
  }

  onRequest(call: GrpcCall, message: Uint8Array): void {
    this.#deps.onCall();
    const method = METHODS.get(call.path);
    if (method === undefined) call.end({ status: "UNIMPLEMENTED", message: "unknown method" });
    else if (method.isStream && this.#isRetiring) call.end(RECONNECT);
    else {
      const request = { method, message };
      this.#calls.set(call, request);
      const input = this.#authorize();
      if (input !== undefined) void this.#respond(call, request, input);
    }
  }

  onOver(call: GrpcCall): void {
    this.#calls.delete(call);
  }

  /** Sends changes to the streams, or ends all calls if the client has lost its identity. */
  refresh(): void {
    this.#attested = undefined;
    const input = this.#calls.size === 0 ? undefined : this.#authorize();
    if (input === undefined) return;
    for (const [call, request] of this.#calls)
      if (request?.method.isStream) void this.#respond(call, request, input);
  }

  /** Ends the streams, and closes after the other calls. The client then reconnects. */
  retire(): void {
    this.#isRetiring = true;
    this.#http2.retire();
    for (const [call, request] of this.#calls) if (request?.method.isStream) call.end(RECONNECT);
  }

  #authorize(): MethodInput | undefined {
    const input = this.#attested ?? this.#deps.authorize();
    this.#attested = input;
    queueMicrotask(() => {
      this.#attested = undefined;
    });
    if (input.ok) return input.value;
    for (const [call, request] of this.#calls) if (request !== undefined) call.end(input.error);
    this.#http2.retire(); // the next connection searches the client's cgroup again
    return undefined;
  }

  async #respond(call: GrpcCall, request: Request, input: MethodInput): Promise<void> {
    try {
      const response = await request.method.respond(input, request.message);
      if (!response.ok) return call.end(response.error);
      if (request.sent === undefined || Buffer.compare(request.sent, response.value) !== 0)
        call.send(response.value);
      request.sent = response.value;
      if (!request.method.isStream) call.end();
    } catch (cause) {
      this.#deps.http2.bug(cause);
      this.stream.abort();
    }
  }
}

const AUTHORITY = bytesOf(":authority");

/**
 * Ignores `:authority`, because a Unix socket has none. gRPC libraries send `localhost`, or the
 * socket's path with or without percent-encoding. The API neither reads nor forwards the value.
 */
class UnixServerConnection extends ServerConnection {
  protected override serveStream(id: number, isLast: boolean): void {
    const { fields } = this.deps;
    for (let i = 0; i < fields.count; i++) {
      if (!fields.isNamed(i, AUTHORITY)) continue;
      fields.remove(i);
      break;
    }
    super.serveStream(id, isLast);
  }

  /** Caches nothing, because the cache reads HPACK's insertions from the unchanged field list. */
  override cacheHead(): undefined {}
}

const RECONNECT: GrpcFailure = {
  status: "UNAVAILABLE",
  message: "the agent is stopping or upgrading; reconnect",
};
