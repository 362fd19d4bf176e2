//! The top-level folders to which Nextcloud's mobile apps upload photos by default.
//!
//! Nobody chooses these destinations, so they always mean the user's private project. To Nextcloud
//! clients, a project with such a name appears as `Photos (project)`. Its members make no
//! difference, because sharing a project must not rename it.

use unicode_normalization::UnicodeNormalization;

/// The word that follows such a project's name, in parentheses.
pub(super) const PROJECT_SUFFIX: &str = "project";

/// The folder of the iOS app, and then that of the Android app in each of its languages. Source:
/// nextcloud/android, `instant_upload_path` in `strings.xml`.
const PHONE_FOLDERS: &[&str] = &[
    "Photos",
    "InstantUpload",
    "AnındaYükle",
    "Asali din din",
    "AutomatiskUppladdning",
    "BeinInnsending",
    "Cargas Automáticas",
    "Carrigamentu istantàneu",
    "CàrregaInstantània",
    "Direkteopplasting",
    "Envio Instantâneo",
    "EnvíoInstantáneo",
    "Hipno nalaganje",
    "SofortUpload",
    "SubidaInstantánea",
    "SubidasInstantáneas",
    "TūlītējaAugšupielāde",
    "Uaslódáil Meandaracha",
    "UnggahInstan",
    "Upakiaji wa Papo hapo",
    "Upload tức thì",
    "UploadInstantâneo",
    "Çaltýüklemek",
    "Øjeblikkelig upload",
    "Автозагрузка",
    "آپلود فوری",
    "อัพโหลดทันที",
    "ອັບໂຫຼດທັນທີ",
    "实时上传",
];

/// Returns true if one of the mobile apps uploads to the top-level folder `name` by default.
pub fn is_phone_folder(name: &str) -> bool {
    // Some translations begin or end with a space.
    let name: String = name.trim().nfc().collect();
    PHONE_FOLDERS.contains(&name.as_str())
}
