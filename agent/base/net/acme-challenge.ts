// The question of an ACME authority to a host at the edge before it issues a certificate (RFC 8555 8.3).

export const CHALLENGE_PATH = "/.well-known/acme-challenge/";
/** base64url; also the name of a file. */
export const CHALLENGE_TOKEN = /^[A-Za-z0-9_-]{16,128}$/;
