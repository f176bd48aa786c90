// The limit on the length of a certificate chain.

/**
 * Maximum certificates in a chain: the leaf, six intermediates (the limit of Deno) and the root.
 * It has its own file so that code that only counts loads no ASN.1 library.
 */
export const CHAIN_LENGTH_MAX = 8;
