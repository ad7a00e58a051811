//! Numbers as text, exactly as the C library writes and reads them.
#![expect(unsafe_code, reason = "scripts depend on the details of `%g` and `strtod`")]

/// Appends `number` in the format `%.{digits}g`. `digits` is at most 17.
pub fn put_number(number: f64, digits: u8, out: &mut Vec<u8>) {
    let whole = number as i64;
    if whole as f64 == number
        && (whole != 0 || number.is_sign_positive())
        && whole.unsigned_abs() < 10_u64.pow(digits.into())
    {
        return out.extend_from_slice(itoa::Buffer::new().format(whole).as_bytes());
    }
    let mut text = [0_u8; 40];
    // SAFETY: the format takes an `int` and a `double`, and the call writes at most `text.len()` bytes.
    let len = unsafe {
        libc::snprintf(
            text.as_mut_ptr().cast(),
            text.len(),
            c"%.*g".as_ptr(),
            libc::c_int::from(digits),
            number,
        )
    };
    out.extend_from_slice(&text[..len as usize]);
}

/// Reads the longest number at the start of `text`. Returns it and its length, which is 0 if there is none.
pub fn take_number(text: &[u8]) -> (f64, usize) {
    let is_part = |byte: &&u8| byte.is_ascii_alphanumeric() || b"+-.".contains(byte);
    let token = &text[..text.iter().take_while(is_part).count()];
    if (1..16).contains(&token.len()) && token.iter().all(u8::is_ascii_digit) {
        let whole = token.iter().fold(0, |whole, digit| whole * 10 + u64::from(digit - b'0'));
        return (whole as f64, token.len());
    }
    let (token, mut end) = ([token, b"\0"].concat(), std::ptr::null_mut());
    // SAFETY: the token ends with a zero byte.
    let number = unsafe { libc::strtod(token.as_ptr().cast(), &raw mut end) };
    (number, end.addr() - token.as_ptr().addr())
}

/// Truncates a number as x86-64 does: one that does not fit becomes the least integer.
pub fn truncate(number: f64) -> i64 {
    if number < 2_f64.powi(63) { number as i64 } else { i64::MIN }
}
