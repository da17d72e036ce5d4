// The credentials and their grants. They are kept for this tab only. The node enforces the grants; the console uses
// them to disable what would be refused.

/** @import { Identity } from "#api" */

const KEY = "mortarmq.authorization";
const REJECTED_KEY = "mortarmq.rejected";

/** @type {Identity} */
export const identity = { name: null, admin: false, grants: [] };

/** @type {() => string | null} */
export const authorization = () => sessionStorage.getItem(KEY);

/** @type {(login: string) => void} */
export function remember(login) {
  sessionStorage.setItem(KEY, login);
}

/**
 * Forgets the credentials, and reloads so that nothing that they could read stays in memory.
 * @returns {void}
 */
export function signOut() {
  sessionStorage.removeItem(KEY);
  location.reload();
}

/** Signs out because the node has rejected the credentials. @returns {void} */
export function expire() {
  sessionStorage.setItem(REJECTED_KEY, "true");
  signOut();
}

/** Whether that is why the page was loaded. It is true only once. @returns {boolean} */
export function takeExpiry() {
  const hasExpired = sessionStorage.getItem(REJECTED_KEY) !== null;
  sessionStorage.removeItem(REJECTED_KEY);
  return hasExpired;
}

/**
 * Whether a grant allows the action on the topic or, without a topic, on any.
 * @type {(action: string, topic?: string) => boolean}
 */
export function may(action, topic) {
  /** @type {(pattern: string) => boolean} */
  const matches = (pattern) => {
    if (topic === undefined) return true;
    if (pattern === "/*") return !/^@.*:/.test(topic);
    return pattern.endsWith("*") ? topic.startsWith(pattern.slice(0, -1)) : topic === pattern;
  };
  const enough = action === "read" ? ["read", "consume"] : [action];
  return (
    identity.admin || identity.grants.some((grant) => enough.includes(grant.action) && grant.patterns?.some(matches))
  );
}

/**
 * The attributes of a button that needs a grant.
 * @type {(action: string, topic?: string) => { disabled?: boolean, title?: string }}
 */
export const needs = (action, topic) =>
  may(action, topic) ? {} : { disabled: true, title: `Needs the ${action} grant` };

/** Once the user has a task, the console leads with tasks. */
export const known = { hasTasks: false };

/** The owners of the topics that were looked up. @type {Map<string, string | null | undefined>} */
export const owners = new Map();

/**
 * Why the user cannot manage a topic, or false if it can. Call `loadTopic` first.
 * @type {(topic: string) => string | false}
 */
export const whyUnmanaged = (topic) =>
  !identity.admin && owners.get(topic) !== identity.name && "Only the topic's owner or an admin can do this.";

/** The attributes of a button that needs the topic's owner. @type {(topic: string) => ReturnType<typeof needs>} */
export function needsOwner(topic) {
  const title = whyUnmanaged(topic);
  return title ? { disabled: true, title } : {};
}
