// A topic's settings, and those that its groups inherit.

import { loadSchemas, settingsForm } from "../components/settings-form.js";
import { topicFrame } from "../components/topic-frame.js";
import { card, muted } from "../components/widgets.js";
import { describeTopic, topicPath } from "../lib/api.js";
import { live } from "../lib/live.js";
import { identity } from "../lib/session.js";

/** @import { Child } from "../lib/dom.js" */
/** @import { TopicView } from "#api" */
/** @import { Route } from "../lib/urls.js" */

/** @type {(route: Route) => Child} */
export function settingsPage({ signal, topic }) {
  const path = topicPath(topic);
  const content = live(
    signal,
    async (reader) => ({
      about: /** @type {TopicView} */ (await reader.get(path)),
      schemas: await loadSchemas(reader),
      isTask: (await describeTopic(topic, reader)).isTask,
    }),
    ({ about, schemas, isTask }) => {
      const forbidden =
        !identity.admin && about.owner !== identity.name && "Only the topic's owner or an admin can change it.";
      /** @type {(schema: typeof schemas.topic) => Child} */
      const form = (schema) =>
        settingsForm({ signal, path, level: "topic", initial: about, schema, forbidden, isTask });
      return [
        card("Topic", form(schemas.topic)),
        card(
          "Defaults for its groups",
          form(schemas.inherited),
          muted("A group follows these unless it sets its own."),
        ),
      ];
    },
    { once: true },
  );
  return topicFrame(topic, "Settings", content);
}
