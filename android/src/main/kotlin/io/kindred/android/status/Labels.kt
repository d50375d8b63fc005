// The headers by which health groups this device.
package io.kindred.android.status

import io.kindred.android.DeviceDescription
import io.kindred.android.Limits
import io.kindred.android.encoding.utf8
import io.kindred.android.invalid
import java.net.URLEncoder

private val STANDARD_LABELS = setOf("browser", "browser_version", "os", "os_version")
private val LABEL_NAME = Regex("[a-z0-9_]{1,${Limits.LABEL_NAME_BYTES}}")
private val SYSTEM_LABELS = systemLabels(androidRelease(), System::getProperty)

/** Throws INVALID_REQUEST for a label that the cluster would ignore. */
internal fun healthHeaders(device: DeviceDescription, labels: Map<String, String>): Map<String, String> {
    if ((labels.keys - STANDARD_LABELS).size > Limits.APP_LABELS) {
        throw invalid("labels", "at most ${Limits.APP_LABELS} labels of the app's own")
    }
    if (!labels.keys.all(LABEL_NAME::matches)) {
        throw invalid("labels", "names with 1 to ${Limits.LABEL_NAME_BYTES} of the characters a-z, 0-9 and _")
    }
    if (!labels.values.all(::fits)) throw invalid("labels", "values of 1 to ${Limits.LABEL_BYTES} bytes of UTF-8")
    val pairs = (SYSTEM_LABELS + labels).map { (name, value) -> "$name=${percentEncode(value)}" }
    val headers = mapOf("kindred-labels" to pairs.joinToString("&"))
    // Without a version, the cluster uses the app that the session was created with.
    if (device.appVersion.isEmpty()) return headers
    return headers + ("kindred-app" to "${percentEncode(device.platform)}/${percentEncode(device.appVersion)}")
}

/** Reports only the major version, so that groups are large enough to compare. */
internal fun systemLabels(androidRelease: String?, property: (String) -> String?): Map<String, String> {
    // On Android, the properties describe the Linux kernel.
    val name = if (androidRelease == null) property("os.name").orEmpty().substringBefore(' ').lowercase() else "android"
    val version = (androidRelease ?: property("os.version")).orEmpty().substringBefore('.')
    return mapOf("os" to if (name == "mac") "macos" else name, "os_version" to version).filterValues(::fits)
}

/** Uses reflection, because the library also runs on a plain JVM. */
private fun androidRelease(): String? =
    runCatching { Class.forName("android.os.Build\$VERSION").getField("RELEASE").get(null) as? String }.getOrNull()

private fun fits(value: String) = value.utf8().size() in 1..Limits.LABEL_BYTES

private fun percentEncode(text: String) = URLEncoder.encode(text, "UTF-8").replace("+", "%20")
