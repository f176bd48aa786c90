// Builds ordinary DNS queries and responses.
import { decode, encode, type Packet } from "dns-packet";

export const dnsQuery = (
  name: string,
  type: "A" | "AAAA" | "TXT" = "A",
  more: Partial<Packet> = {},
): Buffer => encode({ type: "query", id: 7, flags: 256, questions: [{ name, type }], ...more });
export const dnsResponseTo = (query: Buffer, data = "192.0.2.1"): Buffer => {
  const { id, questions } = decode(query);
  return encode({
    type: "response",
    id: id ?? 0,
    flags: 0x180,
    questions: questions ?? [],
    answers: [{ type: "A", name: questions?.[0]?.name ?? "", ttl: 9, data }],
  });
};
