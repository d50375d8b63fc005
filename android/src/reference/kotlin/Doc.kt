/** A KDoc comment. Its texts are Markdown. */
class Doc(
    val text: String,
    val parameters: Map<String, String> = emptyMap(),
    val properties: Map<String, String> = emptyMap(),
    val failures: Map<String, String> = emptyMap(),
) {
    val examples: List<String> = Regex("(?s)```kotlin\n(.*?)```").findAll(text).map { it.groupValues[1] }.toList()

    companion object {
        fun parse(comment: String): Doc {
            val parts = comment.removeSurrounding("/**", "*/").replace(Regex("""(?m)^ *\* ?"""), "").split("\n@")
            val tags = parts.drop(1).map { it.trim().split(Regex("""\s+"""), limit = 3) }
            require(tags.all { it.size == 3 && it[0] in setOf("param", "property", "throws") }) {
                "the page shows only @param, @property and @throws, each with a name and a text: $comment"
            }
            fun tagged(tag: String) = tags.filter { it[0] == tag }.associate { (_, name, text) -> name to text }
            return Doc(parts.first().trim(), tagged("param"), tagged("property"), tagged("throws"))
        }
    }
}
