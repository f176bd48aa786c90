// A listen address and its text form: `10.0.0.20 8090`, `10.0.0.20 514/udp`.

export interface ListenAddress {
  readonly address: string;
  readonly port: number;
  readonly isUdp: boolean;
}

export const formatListenAddress = (address: string, port: number, isUdp = false): string =>
  `${address} ${port}${isUdp ? "/udp" : ""}`;

export function parseListenAddress(text: string): ListenAddress {
  const [address = "", at = ""] = text.split(" ");
  return { address, port: Number.parseInt(at, 10), isUdp: at.endsWith("/udp") };
}
