//! The files that Confluent's serializers import without registering them.

/// The text of such a file. Those under `google/protobuf` come with `prost_reflect`.
pub(super) fn source(path: &str) -> Option<String> {
    // The fields and symbols of all these types are numbered in order.
    let message = |name: &str, fields: &str| {
        let fields = (1..)
            .zip(fields.split(','))
            .map(|(n, it)| format!("{it} = {n};"));
        format!(
            "message {name} {{ {} }}",
            fields.collect::<Vec<_>>().concat()
        )
    };
    let symbols = |name: &str, symbols: &str| {
        let symbols = (0..)
            .zip(symbols.split(' '))
            .map(|(n, it)| format!("{it} = {n};"));
        format!("enum {name} {{ {} }}", symbols.collect::<Vec<_>>().concat())
    };
    let (folder, file) = path.strip_suffix(".proto")?.rsplit_once('/')?;
    let (package, body) = match folder {
        "confluent/type" | "confluent/types" if file == "decimal" => (
            "confluent.type",
            message("Decimal", "bytes value, uint32 precision, int32 scale"),
        ),
        "confluent/type" if file == "variant" => (
            "confluent.type",
            message("Variant", "bytes metadata, bytes value"),
        ),
        "google/type" => (
            "google.type",
            match file {
                "calendar_period" => symbols(
                    "CalendarPeriod",
                    "CALENDAR_PERIOD_UNSPECIFIED DAY WEEK FORTNIGHT MONTH QUARTER HALF YEAR",
                ),
                "color" => message(
                    "Color",
                    "float red, float green, float blue, google.protobuf.FloatValue alpha",
                ),
                "date" => message("Date", "int32 year, int32 month, int32 day"),
                "datetime" => {
                    message("TimeZone", "string id, string version")
                        + &message(
                            "DateTime",
                            "int32 year, int32 month, int32 day, int32 hours, int32 minutes, \
                 int32 seconds, int32 nanos, google.protobuf.Duration utc_offset, \
                 TimeZone time_zone",
                        )
                }
                "dayofweek" => symbols(
                    "DayOfWeek",
                    "DAY_OF_WEEK_UNSPECIFIED MONDAY TUESDAY WEDNESDAY THURSDAY FRIDAY \
                     SATURDAY SUNDAY",
                ),
                "decimal" => message("Decimal", "string value"),
                "expr" => message(
                    "Expr",
                    "string expression, string title, string description, string location",
                ),
                "fraction" => message("Fraction", "int64 numerator, int64 denominator"),
                "interval" => message(
                    "Interval",
                    "google.protobuf.Timestamp start_time, google.protobuf.Timestamp end_time",
                ),
                "latlng" => message("LatLng", "double latitude, double longitude"),
                "localized_text" => message("LocalizedText", "string text, string language_code"),
                "money" => message("Money", "string currency_code, int64 units, int32 nanos"),
                "month" => symbols(
                    "Month",
                    "MONTH_UNSPECIFIED JANUARY FEBRUARY MARCH APRIL MAY JUNE JULY AUGUST \
                     SEPTEMBER OCTOBER NOVEMBER DECEMBER",
                ),
                "phone_number" => message(
                    "PhoneNumber",
                    "message ShortCode { string region_code = 1; string number = 2; } \
                     optional string e164_number, ShortCode short_code, string extension",
                ),
                "postal_address" => message(
                    "PostalAddress",
                    "int32 revision, string region_code, string language_code, \
                     string postal_code, string sorting_code, string administrative_area, \
                     string locality, string sublocality, repeated string address_lines, \
                     repeated string recipients, string organization",
                ),
                "quaternion" => message("Quaternion", "double x, double y, double z, double w"),
                "timeofday" => message(
                    "TimeOfDay",
                    "int32 hours, int32 minutes, int32 seconds, int32 nanos",
                ),
                _ => return None,
            },
        ),
        _ => return None,
    };
    let imports = ["duration", "timestamp", "wrappers"]
        .map(|it| format!("import 'google/protobuf/{it}.proto';"));
    Some(format!(
        "syntax = 'proto3'; package {package}; {} {body}",
        imports.concat()
    ))
}
