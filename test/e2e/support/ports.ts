// The backend app's ports.
export const BACKEND = { http: 8080, echo: 9000, banner: 9010, counter: 9020 } as const;
/** UDP ports: an echo server, a DNS server, and an undeclared echo server. */
export const DATAGRAMS = { echo: 5140, names: 53, undeclared: 5999 } as const;
/**
 * HTTPS ports of apps that terminate TLS themselves: two versions of one service on b, and one
 * server outside the mesh on c.
 */
export const SECURE = { one: 9443, two: 9444, outside: 9445 } as const;
/** Two versions of one app, on b. */
export const VERSIONS = { one: 8301, two: 8302 } as const;
/** Ports of third-party servers, on b and, without an agent, on c. */
export const PEERS = {
  postgres: 5432,
  redis: 6379,
  mariadb: 3306,
  mariadbExtra: 3316,
  sshd: 2222,
  grpc: 50_051,
  chat: 8_100,
  /** An ext_authz provider on host a, for HTTP and for gRPC. */
  extAuthzHttp: 8_200,
  extAuthzGrpc: 8_201,
} as const;
/** A declared port without a listener. */
export const CLOSED_PORT = 8090;
/**
 * Ports on host c, which has no agent: one responds normally, one responds 500, and one has no
 * listener.
 */
export const OUTSIDE = { fine: 7001, failing: 7002, closed: 7003 } as const;
export const UID = {
  agent: 62_400,
  backend: 62_401,
  client: 62_402,
  /** A process without a workload. */
  unmanaged: 62_403,
  outside: 62_404,
  /** Serves datagrams on b. */
  datagrams: 62_405,
  /** Two versions of a service that terminates TLS itself, on b. */
  secureOne: 62_406,
  secureTwo: 62_407,
  server: 62_410,
  /** Servers of test/e2e/traffic/peers.test.ts, on b and c. */
  postgres: 62_411,
  redis: 62_412,
  mariadb: 62_413,
  sshd: 62_414,
  grpc: 62_415,
  chat: 62_416,
  extAuthz: 62_417,
  /** Two versions of one app, on b. */
  versionOne: 62_418,
  versionTwo: 62_419,
  zookeeper: 62_440,
  phones: 62_447,
} as const;
