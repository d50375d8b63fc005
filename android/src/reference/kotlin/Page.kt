private const val COLUMNS = 120

private val INTRODUCTION = """
    # Kotlin API

    <!-- `scripts/android docs` generates this page from the library's KDoc. -->

    This page lists the package `io.kindred.android`. To install the library, sign in and approve a first link, follow
    [Kindred for Android](../../android/README.md). The examples need `import io.kindred.android.*`.

    The ids of sessions, tickets and recoveries are 32 lower-case hexadecimal digits. Times are milliseconds since the
    Unix epoch, on this device's clock.
""".trimIndent()

/** Matches `[Target]` and `[label][Target]`, but not a Markdown link. */
private val KDOC_LINK = Regex("""(?:\[([^\]]+)])?\[([\w.]+)](?![(\[])""")
private val CITED_PAGE = Regex("""`docs/reference/([\w-]+)\.md`""")

/** Renders the reference as Markdown. */
class Page(private val roots: List<Item>) {
    private val items = roots.flatMap { it.withDescendants() }
    private val byPath = items.associateBy { it.path }

    fun render(): String {
        val blocks = listOf(INTRODUCTION, index("Types", roots)) + items.filter { it.hasHeading }.flatMap(::section)
        return blocks.filter { it.isNotEmpty() }.joinToString("\n\n", postfix = "\n")
    }

    private fun section(item: Item): List<String> {
        val (sections, listed) = item.members.partition { it.hasHeading }
        val (entries, properties) = listed.partition { it.isEntry }
        return listOf(
            "${if (item.parent == null) "##" else "###"} ${item.path}",
            "```kotlin\n${item.signature()}\n```",
            description(item),
            list("Parameters", item, item.doc.parameters.map { (name, text) -> "`$name`: $text" }),
            list("Throws", item, item.doc.failures.map { (name, text) -> "[$name]: $text" }),
            list("Properties", item, properties.map { "`${it.signature()}`. ${it.doc.text}" }),
            list("Values", item, entries.map { "`${it.name}`: ${it.doc.text}" }),
            index("Members", sections),
        )
    }

    private fun description(item: Item): String = item.doc.text.split("```").flatMapIndexed { index, part ->
        val isCode = index % 2 == 1
        if (isCode) listOf("```$part```") else part.split(Regex("\n\n|\n(?=- )")).map { wrap(linked(it, item)) }
    }.filter { it.isNotEmpty() }.joinToString("\n\n")

    private fun list(title: String, scope: Item, lines: List<String>): String =
        if (lines.isEmpty()) "" else lines.joinToString("\n", "**$title**\n\n") { wrap("- ${linked(it, scope)}") }

    private fun index(title: String, targets: List<Item>): String =
        if (targets.isEmpty()) "" else wrap(targets.joinToString(", ", "**$title:** ") { link("`${it.name}`", it) })

    private fun linked(text: String, scope: Item): String = text.replace(KDOC_LINK) { match ->
        val name = match.groupValues[2]
        val label = match.groupValues[1].ifEmpty { "`$name`" }
        val isUnlisted = name.startsWith("java.") || scope.parameters.any { it.name == name }
        val target = if (isUnlisted) scope else sectionOf(name, scope)
        if (target == scope) label else link(label, target)
    }.replace(CITED_PAGE, "[the $1 reference]($1.md)")

    private fun sectionOf(name: String, scope: Item): Item {
        val paths = generateSequence(scope) { it.parent }.map { "${it.path}.$name" } + name
        val target = requireNotNull(paths.firstNotNullOfOrNull(byPath::get)) {
            "${scope.file}: the KDoc of ${scope.path} links to [$name], which is not public"
        }
        return generateSequence(target) { it.parent }.first { it.hasHeading }
    }

    private fun link(label: String, target: Item) = "[$label](#${target.path.lowercase().replace(".", "")})"

    private fun wrap(paragraph: String): String {
        val indent = if (paragraph.startsWith("- ")) "  " else ""
        return paragraph.trim().split(Regex("""\s+""")).reduce { text, word ->
            if (text.substringAfterLast('\n').length + word.length < COLUMNS) "$text $word" else "$text\n$indent$word"
        }
    }
}
