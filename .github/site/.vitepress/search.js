// Configures VitePress's local search (MiniSearch) for questions in natural words.
// Each section of a page is one result.
import { stemmer } from "stemmer";
import { KEYWORDS } from "./keywords.js";

const STOP_WORDS = new Set(
  `a about actually already also am an and any anyone anything are as at based be been being best
  but by can certain completely correctly could did do does doing each either else ever for from
  get gets getting given go goes going got had happen happens has have here how i if in into
  ironmesh is it its itself just keep keeps know let like look looks make me mean means mesh
  might much must my need of on or our particular please possible properly put really s shall
  should so some someone something specific still such t tell than that the their them then
  there these they thing things this those through to too us use using very via want was way we
  went were what when where whether which while who why will with within work working works
  would you your`.split(/\s+/),
);

/** The term of the docs, then other words that operators use for it. */
const SYNONYMS = [
  "host node vm machine",
  "certificate cert",
  "configuration config",
  "kubernetes k8s",
  "remove delete decommission",
  "deny prevent block forbid forbidden denial",
  "memory ram",
  "app application",
  "client caller",
  "external outside",
  "authorization authz",
  "several multiple multi",
  "site datacenter datacentre",
  "compromised stolen hacked theft",
  "lost lose forgot",
  "expire expiry expiration",
  "revoke revocation",
  "undo revert",
  "rollback downgrade",
  "mirror shadow",
  "fail failure",
  "resolve resolution",
  "restore recover recovery",
  "address ip",
  "large big",
  "maximum max",
  "require enforce",
  "database db postgres postgresql",
  "raise increase",
  "plaintext unencrypted cleartext",
  "see view",
  "call talk communicate",
];
const PREFERRED = new Map(
  SYNONYMS.map((line) => line.split(" ").map(stemmer)).flatMap((stems) =>
    stems.map((stem) => [stem, stems[0]]),
  ),
);

/** Terms that have several spellings. */
const PHRASES = [
  [/\bplug-in/gi, "plugin"],
  [/\b(roll|back|log|time)(?:s|d|g?ed|g?ing)? (back|up|in|out)\b/gi, "$1$2"],
  [/\bmutual tls\b/gi, "mtls"],
  // The stemmer would take "https" for the plural of "http".
  [/\bhttps\b(?!:)|\bssl\b/gi, "tls"],
  [/\bcontrol plane\b/gi, "config server"],
  [/\bsingle sign.on\b/gi, "sso"],
  [/\bopenid connect\b/gi, "oidc"],
  [/\bhigh(?:ly)? availab\w+/gi, "ha"],
  [/\bcertificate authority\b/gi, "ca"],
  [/\bdata cent(?:er|re)/gi, "site"],
  [/\bgo(?:ing)? back\b/gi, "rollback"],
  [/\bout of (?:rotation|service)\b/gi, "drain"],
  [/\bturn on\b/gi, "enable"],
  [/\bturn off\b/gi, "disable"],
  [/\b(?:cannot|\w+n['’]t)\b/gi, "not"],
];

/** Returns the stems of a text. A name such as `corsPolicy` also yields those of its parts. */
function searchTerms(text) {
  const plain = PHRASES.reduce((result, [phrase, term]) => result.replace(phrase, term), text);
  return (plain.match(/[\p{L}\p{N}_]+/gu) ?? [])
    .flatMap((word) => [...new Set([word, ...word.split(/_|(?<=[a-z]{2})(?=[A-Z])/)])])
    .map((word) => word.toLowerCase())
    .filter((word) => word !== "" && !STOP_WORDS.has(word))
    .map(stemmer)
    .map((stem) => PREFERRED.get(stem) ?? stem);
}

function keywordsOf(url) {
  const source = url.replace(".html#", ".md#");
  const key = Object.keys(KEYWORDS).find((one) => source.endsWith(one.slice("docs".length)));
  return KEYWORDS[key] ?? "";
}

/** Introductions and sections with keywords rank first, and pages of links last. */
function weightOf({ id, titles }) {
  if (/\/(index\.html|features\.html)?#|#by-feature|resources\.html/.test(id)) return 0.4;
  const isMain = titles.length === 0 || keywordsOf(id) !== "";
  const isSpecial = /\/(reference\/|benchmarks|tasks\/(istio|mesos|platforms|from-|ansible))/.test(id);
  return (isMain ? 1.5 : 1) * (isSpecial ? 0.75 : 1);
}

// VitePress sends the functions below to the browser as text, without their scope.
// The theme imports this file, so that the global exists there too.
globalThis.searchTerms = searchTerms;

export const search = {
  provider: "local",
  options: {
    detailedView: true,
    miniSearch: {
      options: {
        fields: ["heading", "titles", "text"],
        storeFields: ["title", "titles", "weight"],
        // Only the build calls this function.
        extractField: (section, field) => {
          if (field === "heading") return `${section.title} ${keywordsOf(section.id)}`;
          return field === "weight" ? weightOf(section) : section[field];
        },
        tokenize: (text) => globalThis.searchTerms(text),
      },
      searchOptions: {
        combineWith: "OR",
        prefix: (term, i, terms) => i === terms.length - 1 && term.length > 3,
        fuzzy: (term) => (term.length > 6 ? 1 : false),
        weights: { prefix: 0.15, fuzzy: 0.15 },
        boost: { heading: 1.5, titles: 0.6, text: 1 },
        bm25: { k: 1.4, b: 0.35, d: 0.2 },
        boostDocument: (_id, _term, { weight }) => weight,
      },
    },
  },
};
