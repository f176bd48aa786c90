// The protocols of the lab's app (echo-server.ts) and client (echo-client.ts).

/** Each service has these ports. The app listens on consecutive ports, in this order. */
export const ECHO_PORTS = [
  { name: "http", port: 80, protocol: "HTTP" },
  { name: "http2", port: 81, protocol: "HTTP2" },
  { name: "grpc", port: 82, protocol: "GRPC" },
  { name: "tcp", port: 9000, protocol: "TCP" },
  // The server sends first, as in MySQL and SMTP.
  { name: "tcp-greeting", port: 9010, protocol: "TCP" },
] as const;
export type EchoProtocol = (typeof ECHO_PORTS)[number]["name"];
export const FIRST_APP_PORT = 8500;

/** Each request carries this text, followed by the host name and a line feed. */
export const PAYLOAD = "secret for ";

const codec = { serialize: (text: string) => Buffer.from(text), deserialize: String };
export const ECHO_METHOD = {
  path: "/lab.Echo/Echo",
  requestStream: true,
  responseStream: true,
  requestSerialize: codec.serialize,
  requestDeserialize: codec.deserialize,
  responseSerialize: codec.serialize,
  responseDeserialize: codec.deserialize,
};

/** Counts of each reply and each error, by `HOST PROTOCOL`. An error starts with `failed:`. */
export type Outcomes = Record<string, Record<string, number>>;
