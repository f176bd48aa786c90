// Adds the rule that sends packets to the agent's queue, on kernels that have iptables' NFQUEUE
// target but not nft's `queue`. The nft program cannot write such a rule, so it is sent over
// netlink (linux/netfilter/nf_tables.h, nf_tables_compat.h, xt_NFQUEUE.h).
import {
  type Attribute,
  encode,
  message,
  NetfilterSocket,
  text,
  transaction,
  word,
} from "#agent/os/netlink/netfilter.ts";
import { HOLD_QUEUE, REQUIRED_QUEUE } from "#agent/os/sys/marks.ts";

const NEW_RULE = (10 << 8) | 6;
const DELETE_RULES = (10 << 8) | 8;
const REQUEST = 1;
/** NLM_F_REQUEST, NLM_F_CREATE, NLM_F_APPEND */
const APPENDED = 0xc01;
const INET = 1;

const kernel = new NetfilterSocket();

/**
 * Atomically replaces the rules of one of our chains. Returns false if the kernel lacks NFQUEUE too,
 * or the chain does not exist.
 */
export function addQueueRule(
  table: string,
  chain: string,
  comment: string,
  bypasses = true,
): boolean {
  const rule = ruleOf(table, chain, comment, bypasses);
  const flush = message(DELETE_RULES, REQUEST, INET, rule.slice(0, 2).flatMap(encode));
  const append = message(NEW_RULE, APPENDED, INET, rule.flatMap(encode));
  return kernel.send(transaction(flush, append)) === 0;
}

const ruleOf = (
  table: string,
  chain: string,
  comment: string,
  bypasses: boolean,
): readonly Attribute[] => [
  [1, text(table)],
  [2, text(chain)],
  [
    4,
    [
      [
        1,
        [
          [1, text("target")],
          [2, targetOf(bypasses)],
        ],
      ],
    ],
  ],
  // As nft writes comments: type 0, length, text.
  [7, Buffer.concat([Buffer.of(0, text(comment).length), text(comment)])],
];
const targetOf = (bypasses: boolean): readonly Attribute[] => [
  [1, text("NFQUEUE")],
  [2, word(3)], // its revision
  // struct xt_NFQ_info_v3: queue number, queue count, NFQ_FLAG_BYPASS.
  [
    3,
    new Uint8Array(
      Uint16Array.from(bypasses ? [HOLD_QUEUE, 1, 1, 0] : [REQUIRED_QUEUE, 1, 0, 0]).buffer,
    ),
  ],
];
