// An app made of the README's code blocks, which `scripts/android test` puts beside this file in an empty project.

import io.kindred.android.Kindred
import kotlinx.coroutines.runBlocking
import java.io.File

/** Answers the QR code of a new `kindred companion`, and returns the result of `link` and the companion's output. */
suspend fun answer(kindred: Kindred, command: List<String>, name: String, approves: Boolean): Pair<String?, String> {
    val companion = ProcessBuilder(command + listOf("--keys", "$name.json")).redirectErrorStream(true).start()
    try {
        val output = companion.inputStream.bufferedReader()
        // A warning about a retry may come first.
        val offer = generateSequence(output::readLine).onEach { if ("\"qr\"" !in it) println(it) }
        val text = offer.firstNotNullOf { Regex(""""qr":"([^"]+)"""").find(it) }
        val session = link(kindred, text.groupValues[1]) { request ->
            check(request.device.name == name) { "The owner was asked about ${request.device.name}, not $name" }
            approves
        }
        return session to output.readText()
    } finally {
        companion.destroy()
    }
}

/** The arguments are the gateway's URL and the command that starts a companion. */
fun main(args: Array<String>): Unit = runBlocking {
    val (url, command) = args.first() to args.drop(1)
    val keys = MemoryKeys()
    val kindred = openKindred(url, File("."), keys)
    val phone = signIn(kindred, "ann", jwt = null).id

    val (none, denied) = answer(kindred, command, "stranger", approves = false)
    check(none == null && "TICKET_DENIED" in denied) { "The companion was not denied: $denied" }
    val (laptop, linked) = answer(kindred, command, "laptop", approves = true)
    check(laptop != null && laptop in linked) { "The companion did not get $laptop: $linked" }

    val restarted = openKindred(url, File("."), keys)
    suspend fun expectSessions(vararg expected: String) {
        val actual = restarted.account().devices.map { it.id }
        check(actual.sorted() == expected.sorted()) { "The account has $actual, not ${expected.toList()}" }
    }
    expectSessions(phone, laptop)
    reviewDevices(restarted) { name -> name == "laptop" }
    expectSessions(phone)
}
