// Generates the API reference from KDoc. Dokka would need Maven Central, which this build does not use.

import com.intellij.openapi.util.Disposer
import org.jetbrains.kotlin.cli.common.messages.MessageCollector
import org.jetbrains.kotlin.cli.jvm.compiler.EnvironmentConfigFiles
import org.jetbrains.kotlin.cli.jvm.compiler.KotlinCoreEnvironment
import org.jetbrains.kotlin.config.CommonConfigurationKeys
import org.jetbrains.kotlin.config.CompilerConfiguration
import org.jetbrains.kotlin.psi.KtPsiFactory
import java.io.File
import kotlin.system.exitProcess

/** Each of these needs an example. */
private val ENTRY_POINTS = setOf(
    "Handoffs.send",
    "Kindred",
    "Kindred.account",
    "Kindred.interceptor",
    "Kindred.openWebSocket",
    "Kindred.scan",
    "Kindred.signIn",
    "Kindred.signOut",
    "Kindred.watch",
    "KindredException",
    "LinkRequest.approve",
    "SignaturePrompt",
)

/** The arguments are the directory of the sources, and the one for the page and the code of its examples. */
fun main(args: Array<String>) {
    val (sources, output) = args.map(::File)
    val roots = parse(sources).sortedWith(compareBy({ it.name != "Kindred" }, { it.name }))
    val items = roots.flatMap { it.withDescendants() }
    val problems = problemsOf(items)
    if (problems.isNotEmpty()) {
        problems.forEach(System.err::println)
        exitProcess(1)
    }
    File(output, "kotlin-api.md").writeText(Page(roots).render())
    File(output, "examples").writeText(items.flatMap { it.doc.examples }.joinToString("\n"))
}

private fun parse(sources: File): List<Item> {
    val configuration = CompilerConfiguration()
    configuration.put(CommonConfigurationKeys.MESSAGE_COLLECTOR_KEY, MessageCollector.NONE)
    val environment = KotlinCoreEnvironment
        .createForProduction(Disposer.newDisposable(), configuration, EnvironmentConfigFiles.JVM_CONFIG_FILES)
    val factory = KtPsiFactory(environment.project)
    val files = sources.walk().filter { it.extension == "kt" }.sorted().toList()
    return files.flatMap { publicItems(factory.createFile(it.name, it.readText()).declarations) }
}

private fun problemsOf(items: List<Item>): List<String> = buildList {
    for (item in items) {
        if (item.doc.text.isBlank()) add("${item.file}: ${item.path} is public, so it needs KDoc")
        val names = (item.parameters.map { it.name } + item.members.map { it.name }).toSet()
        val unknown = item.doc.parameters.keys + item.doc.properties.keys - names
        unknown.forEach { add("${item.file}: the KDoc of ${item.path} describes $it, which does not exist") }
    }
    val withExample = items.filter { it.doc.examples.isNotEmpty() }.map { it.path }.toSet()
    (ENTRY_POINTS - withExample).forEach { add("$it needs an example in its KDoc") }
}
