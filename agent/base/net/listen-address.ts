// Where a program listens on a host, as text: `10.0.0.20 8090`, `10.0.0.20 514/udp`.

export interface Place {
  readonly address: string;
  readonly port: number;
  readonly isUdp: boolean;
}

export const placeText = (address: string, port: number, isUdp = false): string =>
  `${address} ${port}${isUdp ? "/udp" : ""}`;

export function readPlace(text: string): Place {
  const [address = "", at = ""] = text.split(" ");
  return { address, port: Number.parseInt(at, 10), isUdp: at.endsWith("/udp") };
}
