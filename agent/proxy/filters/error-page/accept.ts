// Chooses among media types by a request's Accept header (RFC 9110 12.5.1). Parameters other than
// `q` are ignored.
import { readWeights } from "#agent/protocol/http1/weights.ts";

/** Bounds the work for a hostile header. Chromium sends 135 characters. */
const ACCEPT_CHARS_MAX = 1_024;

/**
 * Returns the offer with the highest weight, or undefined if none is acceptable. With equal weights,
 * the more specific range wins, and then the earlier offer. `mediaType` is in lower case.
 */
export function preferredOffer<Offer extends { readonly mediaType: string }>(
  offers: readonly Offer[],
  accept: string | undefined,
): Offer | undefined {
  if (!accept || offers.length === 0) return offers[0];
  const weights = readWeights(accept.slice(0, ACCEPT_CHARS_MAX));
  let best: { offer?: Offer; weight: number; rank: number } = { weight: 0, rank: -1 };
  for (const offer of offers) {
    const ranges = [offer.mediaType, offer.mediaType.replace(/\/.*/, "/*"), "*/*"];
    const rank = ranges.findIndex((range) => weights.has(range));
    const weight = rank < 0 ? 0 : (weights.get(ranges[rank] as string) ?? 0);
    if (weight > best.weight || (weight === best.weight && rank < best.rank))
      best = { offer, weight, rank };
  }
  return best.offer;
}
