//! A lexer for Lua 5.1.5. In valid source, each token must end exactly where Lua's own lexer ends it.
//! Otherwise the analysis could mistake real code for a comment.

/// Longer symbols precede their prefixes, such as `..` before `.`, so that the first match is the longest.
const SYMBOLS: &[&str] = &[
    "(", ")", ",", "[", "]", "...", "..", ".", "==", "=", "~=", "<=", "<", ">=", ">", "+", "-",
    "*", "/", "%", "^", "#", "{", "}", ";", ":",
];

const KEYWORDS: &[&str] = &[
    "and", "break", "do", "else", "elseif", "end", "false", "for", "function", "if", "in", "local",
    "nil", "not", "or", "repeat", "return", "then", "true", "until", "while",
];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Token<'a> {
    Name(&'a str),
    /// A keyword or a symbol.
    Reserved(&'static str),
    Number,
    /// A string literal. Its value is included only if it needs no decoding of escapes or line ends.
    String(Option<&'a [u8]>),
    End,
    /// Malformed input. No grammar rule accepts this token.
    Invalid,
}

#[derive(Clone)]
pub(super) struct Lexer<'a> {
    rest: &'a [u8],
}

impl<'a> Lexer<'a> {
    pub(super) fn new(code: &'a [u8]) -> Self {
        Self { rest: code }
    }

    pub(super) fn next_token(&mut self) -> Token<'a> {
        self.token().unwrap_or(Token::Invalid)
    }

    fn token(&mut self) -> Option<Token<'a>> {
        self.skip_blanks_and_comments()?;
        if let Some(level) = self.long_bracket(b'[') {
            let text = self.long_string(level)?;
            let is_verbatim = !text.iter().copied().any(is_line_end);
            return Some(Token::String(is_verbatim.then_some(text)));
        }
        match *self.rest {
            [] => Some(Token::End),
            [quote @ (b'"' | b'\''), ..] => self.quoted_string(quote),
            [b'0'..=b'9', ..] | [b'.', b'0'..=b'9', ..] => {
                self.take_while(|byte| byte.is_ascii_digit() || byte == b'.');
                if let [b'e' | b'E', b'+' | b'-', rest @ ..] = self.rest {
                    self.rest = rest;
                }
                self.take_while(is_in_name);
                Some(Token::Number)
            }
            [first, ..] if is_in_name(first) => {
                let name = str::from_utf8(self.take_while(is_in_name)).ok()?;
                let keyword = KEYWORDS.iter().copied().find(|keyword| *keyword == name);
                Some(keyword.map_or(Token::Name(name), Token::Reserved))
            }
            // A NUL byte is treated as invalid, although Lua's lexer accepts one within a number or a run of dots.
            _ => SYMBOLS.iter().find_map(|symbol| {
                self.rest = self.rest.strip_prefix(symbol.as_bytes())?;
                Some(Token::Reserved(symbol))
            }),
        }
    }

    fn skip_blanks_and_comments(&mut self) -> Option<()> {
        loop {
            self.take_while(|byte| matches!(byte, b' ' | b'\t'..=b'\r'));
            let Some(comment) = self.rest.strip_prefix(b"--") else {
                return Some(());
            };
            self.rest = comment;
            match self.long_bracket(b'[') {
                Some(level) => self.long_string(level)?,
                None => self.take_while(|byte| !is_line_end(byte)),
            };
        }
    }

    /// If a long bracket such as `[==[` or `]==]` comes next, returns its level, which is the number of `=` signs.
    fn long_bracket(&self, bracket: u8) -> Option<usize> {
        let inside = self.rest.strip_prefix(&[bracket])?;
        let level = inside.iter().position(|byte| *byte != b'=')?;
        (inside[level] == bracket).then_some(level)
    }

    fn long_string(&mut self, level: usize) -> Option<&'a [u8]> {
        let text = self.rest.get(level + 2..)?;
        self.rest = text;
        while self.long_bracket(b']') != Some(level) {
            self.rest = self.rest.get(1..)?;
        }
        let length = text.len() - self.rest.len();
        self.rest = self.rest.get(level + 2..)?;
        text.get(..length)
    }

    /// Reads a quoted string. It accepts unescaped line ends, which is harmless because Lua refuses to compile them.
    fn quoted_string(&mut self, quote: u8) -> Option<Token<'a>> {
        self.rest = self.rest.get(1..)?;
        let mut is_verbatim = true;
        loop {
            let text = self.take_while(|byte| byte != quote && byte != b'\\');
            if let Some(rest) = self.rest.strip_prefix(&[quote]) {
                self.rest = rest;
                return Some(Token::String(is_verbatim.then_some(text)));
            }
            self.rest = self.rest.get(2..)?;
            is_verbatim = false;
        }
    }

    fn take_while(&mut self, accepts: impl Fn(u8) -> bool) -> &'a [u8] {
        let length = self.rest.iter().take_while(|byte| accepts(**byte)).count();
        let (taken, rest) = self.rest.split_at(length);
        self.rest = rest;
        taken
    }
}

fn is_line_end(byte: u8) -> bool {
    matches!(byte, b'\n' | b'\r')
}

fn is_in_name(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_'
}
