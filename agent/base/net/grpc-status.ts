// gRPC status codes by name, with the equivalent HTTP status.
// https://grpc.io/docs/guides/status-codes/

interface GrpcStatus {
  readonly code: number;
  readonly http: number;
}

export const GRPC_STATUSES: ReadonlyMap<string, GrpcStatus> = new Map(
  (
    [
      ["OK", 200],
      ["CANCELLED", 499],
      ["UNKNOWN", 500],
      ["INVALID_ARGUMENT", 400],
      ["DEADLINE_EXCEEDED", 504],
      ["NOT_FOUND", 404],
      ["ALREADY_EXISTS", 409],
      ["PERMISSION_DENIED", 403],
      ["RESOURCE_EXHAUSTED", 429],
      ["FAILED_PRECONDITION", 400],
      ["ABORTED", 409],
      ["OUT_OF_RANGE", 400],
      ["UNIMPLEMENTED", 501],
      ["INTERNAL", 500],
      ["UNAVAILABLE", 503],
      ["DATA_LOSS", 500],
      ["UNAUTHENTICATED", 401],
    ] as const
  ).map(([name, http], code) => [name, { code, http }]),
);
