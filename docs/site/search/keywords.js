// Scores sections by the words of a query, with BM25F. The stemmer and the stop words are lunr's.

const SATURATION = 1.6; // BM25's k1
const LENGTH_PENALTY = 0.6; // BM25's b
const HEADING_WEIGHT = 5; // a word in a heading counts as this many in the text
const PHRASING_WEIGHT = 2; // the same, for the section's phrasings in phrasings.yml
const PAGE_TITLE_WEIGHT = 1.5; // the same, for the title of the section's page
const CODE_WEIGHT = 0.3; // the same, for code blocks, whose names are mostly incidental
const SENTENCE_TERMS_MAX = 25; // a longer sentence makes a worse excerpt
const INEXACT_WEIGHT = 0.7; // of a synonym, or of the completion of an unfinished word
const CONTEXT_WEIGHT = 0.2; // of a word in CONTEXT
const RARITY_SMOOTHING = 10; // in sections; keeps one unusual word from deciding the ranking

const CODE_BLOCK = /<pre>.*?<\/pre>/gs;
const CAMEL_CASE_BOUNDARY = /(?<=[a-z])(?=[A-Z])/g;
// The parts of a compound are long or common, because short words occur in it by accident.
const PART_LENGTH_MIN = 4;
const COMMON_PARTS = ["as", "get", "id", "max", "new", "num", "run", "to", "with"];

// The stemmer would confuse these words with "authorization", "custom", "generate" and "import".
const UNSTEMMED = /^(authority|customer|general|important)s?$/;

const stems = new Map(); // a cache, because stemming is the slowest part of indexing

// Questions often name the asker's framework or language, whatever they are about.
const PLATFORMS = "django flask fastapi java spring golang typescript dotnet php sdk".split(" ");

// These words are common in questions, but rarely their subject.
const CONTEXT = new Set(
  termsOf(`taskq celery temporal python best practice recommended proper properly correct correctly
    approach way possible use make want need know work handle implement achieve question problem
    issue help specific particular certain already within without inside programmatically usage
    activity execute job method standard strategy pattern design support setup whether always
    understand meaning example set project application system non between difference vs versus
    another one two out up put keep simple regular purpose mechanism case combine getting high low
    ensure instead never same more advice guidance clarification good
    ${PLATFORMS.join(" ")}`),
);

// Each of the words in a group also finds the others.
const SYNONYMS = [
  "task job",
  "step activity",
  "submit enqueue send trigger spawn",
  "run ran execute",
  "cancel revoke terminate abort stop",
  "delete remove purge clear",
  "schedule periodic recurring cron crontab beat celerybeat",
  "delay countdown eta later postpone",
  "sleep timer",
  "unique duplicate deduplicate singleton",
  "twice duplicate",
  "argument parameter args kwargs input payload",
  "error exception",
  "fail failure",
  "crash die killed",
  "stuck hang",
  "status state",
  "several multiple many",
  "large big huge",
  "maximum max limit",
  "parallel concurrent simultaneous",
  "sequential order fifo",
  "finish complete done",
  "child children subtask",
  "async asyncio asynchronous coroutine",
  "deterministic determinism nondeterministic nondeterminism",
  "compensation saga undo",
  "redrive rerun requeue reset",
  "forever infinite indefinitely endless",
  "configure config settings",
  "serialize serializable codec",
  "log logger",
  "test mock pytest",
  "ui dashboard flower",
  "docker container",
  "kubernetes k8s",
  "database db",
  "postgresql postgres",
  "tls ssl mtls",
  "service daemon",
  "machine host server",
  "prevent avoid",
  "retry retryable",
  "notify notification alert callback",
  "hook middleware interceptor",
  "tenant tenancy namespace",
  "hook webhook",
  "check detect determine verify",
  "mail email",
  "queue taskqueue",
  "bulk thousands millions",
  "authentication authorization auth login",
  "lock mutex semaphore",
  "pause disable",
  "show display",
  "change modify",
  "slow latency performance",
  "traceback stacktrace",
  "whole entire",
  "find search retrieve fetch",
].map(termsOf);

function stem(word) {
  if (!stems.has(word)) {
    stems.set(word, word.match(UNSTEMMED)?.[1] ?? lunr.stemmer(new lunr.Token(word)).toString());
  }
  return stems.get(word);
}

/** Splits text into words, without stop words. `max_retries` also yields "max" and "retries". */
function wordsOf(text) {
  const plain = text.toLowerCase().replace(/&#?\w+;|\w+n['’]t\b|['’](s|m|re|ve|ll)\b/g, " ");
  return (plain.match(/\w+/g) ?? [])
    .flatMap((word) => (word.includes("_") ? [word, ...word.split("_")] : word))
    .filter((word) => word === "every" || lunr.stopWordFilter(word)); // `every` is an option
}

/** Returns the terms of a text, which are the stems of its words. */
function termsOf(text) {
  return wordsOf(text).map(stem);
}

function withoutTags(html) {
  return html.replace(/<[^>]*>/g, "");
}

function sum(items, valueOf) {
  return items.reduce((total, item) => total + valueOf(item), 0);
}

/** The text under one heading. `entry` and `page` are entries of Material's search index. */
class Section {
  constructor(entry, page) {
    this.entry = entry;
    this.page = page;
    this.weight = entry.boost ?? 1;
    this.title = withoutTags(entry.title);
    this.heading = termsOf(this.title);
    this.phrasings = (entry.phrasings ?? []).flatMap(termsOf);
    this.sentences = entry.text
      .replace(CODE_BLOCK, "<p>")
      .split(/<\/?(?:p|li)>|(?<=[.?!])\s/)
      .map(withoutTags)
      .filter((text) => text.trim())
      .map((text) => ({ text, terms: termsOf(text) }));
    this.terms = this.sentences.flatMap((sentence) => sentence.terms);
    this.code = (entry.text.match(CODE_BLOCK) ?? []).map(withoutTags).flatMap(termsOf);
  }

  /** Returns the weighted number of occurrences of each term. */
  frequencies(averageLength) {
    const counts = new Map();
    const add = (terms, weight) => {
      for (const term of terms) counts.set(term, (counts.get(term) ?? 0) + weight);
    };
    const relativeLength = this.terms.length / averageLength;
    add(this.terms, 1 / (1 - LENGTH_PENALTY + LENGTH_PENALTY * relativeLength));
    add(new Set(this.code), CODE_WEIGHT);
    add(this.heading, HEADING_WEIGHT);
    add(new Set(this.phrasings), PHRASING_WEIGHT);
    add(termsOf(withoutTags(this.page.title)), PAGE_TITLE_WEIGHT);
    return counts;
  }

  /** Returns the sentence that matches a query best, and the next one. */
  excerpt(clauses) {
    const scores = this.sentences.map(({ terms }) => {
      const score = weigh(clauses, (term) => (terms.includes(term) ? 1 : 0));
      return score * Math.min(1, SENTENCE_TERMS_MAX / terms.length);
    });
    const best = scores.indexOf(Math.max(...scores));
    const shown = this.sentences.slice(best, best + 2);
    return shown.map(({ text }) => text).join(" ");
  }
}

class KeywordIndex {
  constructor(entries) {
    const byLocation = new Map(entries.map((entry) => [entry.location, entry]));
    this.sections = entries.map(
      (entry) => new Section(entry, byLocation.get(entry.location.split("#")[0]) ?? entry),
    );
    this.words = [...stems.keys()];
    this.postings = new Map(); // term -> section -> frequency
    const averageLength = sum(this.sections, (section) => section.terms.length) / entries.length;
    for (const section of this.sections) {
      for (const [term, frequency] of section.frequencies(averageLength)) {
        if (!this.postings.has(term)) this.postings.set(term, new Map());
        this.postings.get(term).set(section, frequency);
      }
    }
  }

  /** Splits the joined words that the manual does not use, such as "RunId" or "healthcheck". */
  separate(query) {
    return query.replace(/\b[a-z]{5,40}\b/gi, (word) => {
      if (termsOf(word).every((term) => this.postings.has(term))) return word;
      const lowercase = word.toLowerCase();
      const isUnfinished = this.words.some((known) => known.startsWith(lowercase));
      if (isUnfinished && query.endsWith(word)) return word;
      return this.splitCompound(lowercase) ?? word.replace(CAMEL_CASE_BOUNDARY, " ");
    });
  }

  /** Returns a compound with spaces between its parts, if all are words of the manual. */
  splitCompound(compound) {
    for (let end = compound.length; end > 0; end--) {
      const part = compound.slice(0, end);
      const isKnown = part.length >= PART_LENGTH_MIN && this.words.includes(part);
      if (!isKnown && !COMMON_PARTS.includes(part)) continue;
      if (part === compound) return part;
      const rest = this.splitCompound(compound.slice(end));
      if (rest) return `${part} ${rest}`;
    }
    return undefined;
  }

  /** Returns a clause for each word of a query: its term, and the weighted terms that match it. */
  parse(query) {
    const words = wordsOf(query);
    const clauses = new Map();
    for (const word of words) {
      const term = stem(word);
      const synonyms = SYNONYMS.filter((group) => group.includes(term)).flat();
      const alternatives = [...synonyms];
      if (word === words.at(-1) && !this.postings.has(term)) {
        alternatives.push(...this.words.filter((known) => known.startsWith(word)).map(stem));
      }
      const importance = CONTEXT.has(term) ? CONTEXT_WEIGHT : 1;
      // A word that the manual rarely uses is less telling if it has a common synonym.
      const lowest = Math.min(...[term, ...synonyms].map((other) => this.rarity(other)));
      const weight = (importance * (this.rarity(term) + lowest)) / 2;
      const matches = [{ term, weight }];
      for (const other of new Set(alternatives)) {
        matches.push({ term: other, weight: INEXACT_WEIGHT * Math.min(weight, this.rarity(other)) });
      }
      const known = matches.filter((match) => this.postings.has(match.term));
      clauses.set(term, { term, weight, matches: known });
    }
    return [...clauses.values()];
  }

  /** Returns the inverse document frequency of a term. */
  rarity(term) {
    const count = this.postings.get(term)?.size ?? 0;
    return Math.log(1 + this.sections.length / (count + RARITY_SMOOTHING));
  }

  /** Returns a section's BM25F score, as a share of the highest that the query could reach. */
  score(section, clauses) {
    const score = weigh(clauses, (term) => saturate(this.postings.get(term).get(section) ?? 0));
    return score / sum(clauses, (clause) => clause.weight);
  }
}

function saturate(frequency) {
  return frequency / (frequency + SATURATION);
}

/** Adds up the best match of each clause. `strength` says how well a term matches, from 0 to 1. */
function weigh(clauses, strength) {
  return sum(clauses, ({ matches }) =>
    matches.reduce((best, { term, weight }) => Math.max(best, weight * strength(term)), 0),
  );
}
